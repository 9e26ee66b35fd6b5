"""One player. It obeys the referee's orders, one JSON line each, and answers each with the wrong looks."""

import json
import os
import random
import sys

from channels import CHANNELS
from looks import LOOKS, OUTPUT, OUTPUT_TURNS


class Things:
    """Everything that is looked at, and the version that each thing must have."""

    def __init__(self, inherited):
        self.looks = {name: kind(name.replace(" ", "-"), inherited) for name, kind in LOOKS.items()}
        self.versions = dict.fromkeys(LOOKS, 1)
        self.wrong = []

    def open(self):
        for look in self.looks.values():
            look.open()

    def judge(self, name, who):
        try:
            seen = self.looks[name].see(self.versions[name])
        except (OSError, ValueError) as error:
            seen = repr(error)
        if seen != self.versions[name]:
            self.wrong.append([name, f"{who} saw {seen} instead of {self.versions[name]}"])

    def cache(self, name):
        self.looks[name].see(self.versions[name])

    def change(self, name):
        self.versions[name] += 1
        self.looks[name].change(self.versions[name])

    def take_wrong(self):
        wrong, self.wrong = self.wrong, []
        return wrong


def shuffled(seed):
    return random.Random(seed).sample(list(LOOKS), len(LOOKS))


class Player:
    def __init__(self, number, channel, inherited):
        self.number, self.channel, self.inherited = number, channel, inherited
        self.things, self.who, self.turn = Things(inherited), f"player {number}", 0

    def run(self):
        with open(self.inherited["orders"]) as orders, open(self.inherited["answers"], "w", buffering=1) as answers:
            print("[]", file=answers)
            for line in orders:
                order, *arguments = json.loads(line)
                getattr(self, order)(*arguments)
                print(json.dumps(self.things.take_wrong()), file=answers)

    def open(self, others_pid, versions):
        self.things.open()
        self.things.versions = versions
        self.channel.open(self.number, self.inherited["channel"], others_pid)
        for name in LOOKS:
            self.things.cache(name)

    def play(self, seed):
        """Each player changes each thing once. Only the first look after a turn is at risk, so it has just one."""
        names = [one for two in zip(shuffled(seed), shuffled(-seed - 1), strict=True) for one in two]
        self.take_turns(names, OUTPUT_TURNS)

    def take_turns(self, names, output_turns=0):
        things = self.things
        for step, name in enumerate([*names, *[OUTPUT] * output_turns]):
            if step % 2 == self.number:
                self.channel.after_look(self.turn)
                if name == OUTPUT:
                    self._print()
                else:
                    things.cache(names[(step + 1) % len(names)])
                    things.change(name)
                self.channel.give(self.turn)
            else:
                self.channel.take(self.turn)
                if name != OUTPUT:
                    things.versions[name] += 1
                    things.judge(name, self.who)
            self.turn += 1

    def play_and_exit(self, seed, turn, versions):
        self.things.versions, self.turn = versions, turn
        for name in shuffled(seed):
            self.things.judge(name, self.who)
        os.write(self.inherited["answers"], json.dumps(self.things.take_wrong()).encode() + b"\n")
        self._print()
        for name in shuffled(seed):
            self.things.change(name)
        os._exit(0)

    def _print(self):
        os.write(self.inherited["output"], b"%d\n" % self.turn)


if __name__ == "__main__":
    Player(int(sys.argv[1]), CHANNELS[sys.argv[2]](), json.loads(sys.argv[3])).run()
