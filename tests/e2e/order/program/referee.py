"""referee.py CHANNEL NODE NODE: starts two players, each placed on its NODE unless that is 0. It stays at home.

It reads one order in each line, and answers in JSON:

* `start` answers with the players' PIDs, so that the test can move them;
* `play SEED` plays one round, and answers with the wrong looks;
* `play_offsets` plays a later round with only the inherited offset, which a move carries.
"""

import json
import os
import sys
import tempfile
import traceback
from pathlib import Path

from channels import CHANNELS, Exit
from looks import OUTPUT, OUTPUT_TURNS
from player import Player, Things, shuffled

_OFFSET_TURNS = 100


class Seat:
    """The referee's handle on one player."""

    def __init__(self, number, node, channel_name, channel, inherited):
        orders, answers = os.pipe(), os.pipe()
        inherited = {**inherited, "orders": orders[0], "answers": answers[1]}
        self.pid = os.fork()
        if not self.pid:
            try:
                _keep_only(inherited)
                if node:
                    player = [str(Path(__file__).with_name("player.py")), str(number), channel_name]
                    player += [json.dumps(inherited), *channel.arguments]
                    os.execlp("mosrun", "mosrun", f"-{node}", sys.executable, "-S", *player)
                Player(number, channel, inherited).run()
            except BaseException:
                traceback.print_exc()
            os._exit(1)
        for fd in (orders[0], answers[1], *inherited["channel"]):
            os.close(fd)
        self.orders, self.answers = orders[1], os.fdopen(answers[0])

    def tell(self, *order):
        os.write(self.orders, json.dumps(order).encode() + b"\n")

    def hear(self):
        return json.loads(self.answers.readline())


def _keep_only(inherited):
    kept = {2, *inherited["channel"], *(fd for fd in inherited.values() if isinstance(fd, int))}
    null = os.open(os.devnull, os.O_RDWR)
    for fd in range(64):
        if fd in kept:
            os.set_inheritable(fd, True)
        elif fd < 2:
            os.dup2(null, fd)
        else:
            os.closerange(fd, fd + 1)


class Referee:
    def __init__(self, channel_name, nodes):
        os.chdir(tempfile.mkdtemp(dir="."))
        self.channel_name, self.channel, self.nodes = channel_name, CHANNELS[channel_name](), nodes
        output, output_end = os.pipe()
        self.output, self.turn = os.fdopen(output), 0
        self.inherited = {"file": os.open("rows", os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o600), "output": output_end}
        self.things = Things(self.inherited)
        for look in self.things.looks.values():
            look.make()
        self.things.open()
        self.seats, self.are_open = [], False

    def start(self):
        if not self.seats:
            for number, fds in enumerate(self.channel.make()):
                inherited = {**self.inherited, "channel": fds}
                self.seats.append(Seat(number, self.nodes[number], self.channel_name, self.channel, inherited))
            self._hear_both()
            self.are_open = False
        return [seat.pid for seat in self.seats]

    def play(self, seed):
        if not self.are_open:
            for seat, other in zip(self.seats, self.seats[::-1], strict=True):
                seat.tell("open", other.pid, self.things.versions)
            self._hear_both()
            self.are_open = True
        if isinstance(self.channel, Exit):
            return self._play_to_exits(int(seed)) + self._wrong_output(2)
        self._tell_both("play", int(seed))
        return self._hear_both() + self._wrong_output(OUTPUT_TURNS)

    def play_offsets(self):
        self._tell_both("take_turns", ["inherited offset"] * _OFFSET_TURNS)
        return self._hear_both()

    def _play_to_exits(self, seed):
        wrong = []
        for turn, seat in enumerate(self.seats, self.turn):
            seat.tell("play_and_exit", seed + turn, turn, self.things.versions)
            assert os.waitpid(seat.pid, 0)[1] == 0
            for name in shuffled(seed + turn)[::-1]:
                self.things.versions[name] += 1
                self.things.judge(name, "the parent")
            wrong += seat.hear() + self.things.take_wrong()
            seat.answers.close()
            os.close(seat.orders)
        self.seats = []
        return wrong

    def _wrong_output(self, count):
        turns = [int(self.output.readline()) for _ in range(count)]
        self.turn += count
        return [] if turns == sorted(turns) else [[OUTPUT, f"the turns arrived as {turns}"]]

    def _tell_both(self, *order):
        for seat in self.seats:
            seat.tell(*order)

    def _hear_both(self):
        return [wrong for seat in self.seats for wrong in seat.hear()]


if __name__ == "__main__":
    referee = Referee(sys.argv[1], [int(node) for node in sys.argv[2:]])
    print("ready", flush=True)
    for line in sys.stdin:
        order, *arguments = line.split()
        print(json.dumps(getattr(referee, order)(*arguments)), flush=True)
