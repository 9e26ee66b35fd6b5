"""The command `omsim`: runs scenarios, compares policies on the same streams, and measures the targets.

This is the only module of the simulator that does I/O.
"""

import argparse
import json
import multiprocessing
import sys
from collections.abc import Mapping, Sequence

import msgspec

from balancer.decide import choose
from balancer.explain import explain
from balancer.gossip import GossipPlan
from balancer.policies import POLICIES
from balancer.ring import load_dump
from balancer.simulate.ages import entry_ages
from balancer.simulate.batches import BATCHES, Speedup, speedup
from balancer.simulate.figures import interval, mean
from balancer.simulate.outcome import Outcome, outcome
from balancer.simulate.plot import line_chart
from balancer.simulate.scenarios import SCENARIOS, ScenarioOptions, prepare, simulate
from balancer.simulate.targets import TARGETS, Effort, Target, TargetCheck
from balancer.simulate.world import StartCost

_COLUMNS = (
    ("slowdown", "slowdown", 3),
    ("p99", "slowdown_p99", 2),
    ("delay s", "delay_s", 3),
    ("makespan", "makespan_s", 1),
    ("moves/job", "moves_per_job", 3),
    ("returns", "returns_per_move", 3),
    ("placed", "placed_per_job", 2),
    ("refused", "refusals_per_ask", 2),
    ("lost", "lost", 0),
)


def _numbers(text: str) -> list[float]:
    return [float(part) for part in text.split(",")]


def _at_least_one(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number above 0")
    return int(text)


def _seconds(text: str) -> float:
    if not 0 <= float(text) < 3600:
        raise argparse.ArgumentTypeError(f"{text!r} is not between 0 and 3600 seconds")
    return float(text)


def _parser(targets: Mapping[str, Target]) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="omsim", description="Simulate the balancer on a virtual clock.")
    commands = parser.add_subparsers(dest="command", required=True)
    for name, text in (("run", "run one policy"), ("compare", "run several policies on the same streams")):
        sub = commands.add_parser(name, help=text)
        sub.add_argument("scenario", choices=SCENARIOS)
        sub.add_argument("--nodes", type=int, default=16)
        sub.add_argument("--rho", type=_numbers, default=[0.7], metavar="R[,R...]")
        sub.add_argument("--seconds", type=float, default=300.0, help="for how long jobs arrive")
        sub.add_argument("--seed", type=int, default=1)
        sub.add_argument("--window", type=int, default=0, help="entries in a message; 0 = as the policy has it")
        sub.add_argument("--loss", type=float, default=0.0, help="share of messages lost, 0..1")
        sub.add_argument("--fixed-cost", type=float, default=0.1, help="seconds every move takes")
        sub.add_argument("--by-hand", action="store_true", help="programs start at home: none is placed")
        sub.add_argument("--mosrun", action="store_true", help="the policy ours places by mosrun -l, not at exec")
        _add_start_cost(sub)
        sub.add_argument("--place-cost", type=float, default=0.0, help="seconds a start by mosrun -l takes")
        sub.add_argument("--json", action="store_true")
        if name == "run":
            sub.add_argument("--policy", choices=POLICIES, default="ours")
        else:
            sub.add_argument("--policies", default=",".join(POLICIES))
            sub.add_argument("--seeds", type=int, default=3)
            sub.add_argument("--plot", metavar="FILE.svg", help="slowdown against rho")
    sub = commands.add_parser("ages", help="age of load entries by gossip alone")
    sub.add_argument("--nodes", type=_numbers, default=[16, 64, 256], metavar="N[,N...]")
    sub.add_argument("--window", type=int, default=4096)
    sub.add_argument("--cap", type=int, default=4096, help="entries a node keeps")
    sub.add_argument("--periods", type=int, default=40)
    sub.add_argument("--seed", type=int, default=1)
    sub.add_argument("--loss", type=float, default=0.0)
    sub.add_argument("--json", action="store_true")
    sub.add_argument("--plot", metavar="FILE.svg", help="ages against the number of nodes")
    sub = commands.add_parser("batches", help="speed-up of make -j, xargs -P and the like, started on one node")
    sub.add_argument("--nodes", type=_at_least_one, default=2)
    sub.add_argument("--move-cost", type=_seconds, default=0.1, help="CPU seconds a move takes on either node")
    _add_start_cost(sub)
    sub.add_argument("--seeds", type=_at_least_one, default=5)
    sub.add_argument("--json", action="store_true")
    sub = commands.add_parser("replay", help="make the decisions of a daemon again: mosctl --json decisions > FILE")
    sub.add_argument("file", help="- reads standard input")
    sub.add_argument("--explain", type=int, metavar="PID", help="with the reasons about this process")
    sub = commands.add_parser("target", help="measure a figure that has to be reached")
    sub.add_argument("name", choices=[*targets, "all"])
    sub.add_argument("--seeds", type=int, default=5)
    sub.add_argument("--runs", type=int, default=3000, help="runs of the Amir stream")
    sub.add_argument("--seconds", type=float, default=1000.0)
    sub.add_argument("--seed", type=int, default=1, help="the first seed")
    sub.add_argument("--mosrun", action="store_true", help="programs are placed by mosrun -l at no cost, not at exec")
    _add_start_cost(sub)
    sub.add_argument("--jobs", type=int, help="processes to use; as many as there are processors")
    sub.add_argument("--json", action="store_true")
    return parser


def _add_start_cost(parser: argparse.ArgumentParser) -> None:
    usual = StartCost()
    text = f"CPU seconds that a start at exec takes on each node (default: {usual.home_s:g},{usual.host_s:g})"
    parser.add_argument("--start-cost", type=_start_cost, default=usual, metavar="HOME,HOST", help=text)


def _start_cost(text: str) -> StartCost:
    home, comma, host = text.partition(",")
    if not comma:
        raise argparse.ArgumentTypeError("two numbers of seconds are expected, such as 0.012,0.014")
    return StartCost(_seconds(home), _seconds(host))


def main(arguments: Sequence[str] | None = None, more_targets: Mapping[str, Target] | None = None) -> int:
    """Entry point. Returns 0 on success, 1 if a bound was missed, 2 for a usage error.

    `more_targets` adds targets from packages that this one may not import.
    """
    targets = {**TARGETS, **(more_targets or {})}
    options = _parser(targets).parse_args(arguments)
    if options.command == "ages":
        return _ages(options)
    if options.command == "batches":
        return _batches(options)
    if options.command == "replay":
        return _replay(options.file, options.explain)
    if options.command == "target":
        return _target(options, targets)
    return _scenario(options)


def _write_plot(path: str, svg: str) -> None:
    with open(path, "w", encoding="utf-8") as file:
        file.write(svg)


def _scenario(options: argparse.Namespace) -> int:
    policies = [options.policy] if options.command == "run" else options.policies.split(",")
    unknown = [policy for policy in policies if policy not in POLICIES]
    if unknown:
        print(f"omsim: no policy {unknown[0]!r}; there are {', '.join(POLICIES)}", file=sys.stderr)
        return 2
    seeds = getattr(options, "seeds", 1)
    series: dict[str, list[tuple[float, float]]] = {policy: [] for policy in policies}
    results: list[dict[str, object]] = []
    for rho in options.rho:
        settings = ScenarioOptions(
            options.nodes,
            rho,
            options.seconds,
            options.window,
            options.loss,
            options.fixed_cost,
            place_cost_s=options.place_cost,
            places=not options.by_hand,
            start_cost=None if options.mosrun or options.place_cost else options.start_cost,
        )
        found: dict[str, list[Outcome]] = {policy: [] for policy in policies}
        for seed in range(options.seed, options.seed + seeds):
            scenario = prepare(options.scenario, settings, seed)
            for policy in policies:
                found[policy].append(outcome(simulate(scenario, policy, seed, options.window), policy, seed))
        for policy in policies:
            series[policy].append((rho, interval([o.slowdown for o in found[policy]]).mean))
        if options.json:
            results += [
                {"scenario": options.scenario, "rho": rho, **msgspec.to_builtins(o)} for p in policies for o in found[p]
            ]
        else:
            _print_table(options.scenario, rho, found)
    if options.json:
        print(json.dumps(results, indent=1))
    if getattr(options, "plot", None):
        title = f"{options.scenario}, {options.nodes} nodes"
        _write_plot(options.plot, line_chart(title, "rho", "mean slowdown", series))
    return 0


def _print_table(scenario: str, rho: float, found: dict[str, list[Outcome]]) -> None:
    seeds = [o.seed for o in next(iter(found.values()))]
    print(f"{scenario}, rho {rho:g}, seeds {seeds[0]}..{seeds[-1]}, means with 95 % intervals of the slowdown")
    print(f"{'policy':12}{'+-':>8}" + "".join(f"{title:>11}" for title, _, _ in _COLUMNS))
    for policy, outcomes in found.items():
        slowdowns = interval([o.slowdown for o in outcomes])
        cells = "".join(
            f"{interval([float(getattr(o, field)) for o in outcomes]).mean:>11.{digits}f}"
            for _, field, digits in _COLUMNS
        )
        print(f"{policy:12}{(slowdowns.high - slowdowns.low) / 2:>8.3f}{cells}")


def _ages(options: argparse.Namespace) -> int:
    series: dict[str, list[tuple[float, float]]] = {}
    rows: list[dict[str, object]] = []
    for push_pull in (False, True):
        kind = "push-pull" if push_pull else "push"
        for nodes in (int(n) for n in options.nodes):
            oldest = min(8, options.window // 4) if options.window < nodes else 0
            plan = GossipPlan(window=options.window - oldest, oldest=oldest, push_pull=push_pull, cap=options.cap)
            found = entry_ages(nodes, plan, options.seed, periods=options.periods, loss=options.loss)
            series.setdefault(f"{kind}, mean", []).append((nodes, found.mean))
            series.setdefault(f"{kind}, oldest", []).append((nodes, found.mean_oldest))
            rows.append({"kind": kind, **msgspec.to_builtins(found)})
            if not options.json:
                print(
                    f"{kind:10} n={nodes:<6} mean {found.mean:6.2f}  oldest {found.mean_oldest:6.2f} periods,"
                    f" {100 * found.known:.1f} % known"
                )
    if options.json:
        print(json.dumps(rows, indent=1))
    if options.plot:
        _write_plot(options.plot, line_chart("Age of load entries", "nodes", "periods", series, log_x=True))
    return 0


def _batches(options: argparse.Namespace) -> int:
    rows: dict[str, dict[str, float]] = {}
    for name, make in BATCHES.items():
        found = [
            speedup(make(seed), seed, options.move_cost, options.nodes, options.start_cost)
            for seed in range(1, options.seeds + 1)
        ]
        rows[name] = {field: mean([getattr(one, field) for one in found]) for field in Speedup._fields}
    if options.json:
        print(json.dumps([{"batch": name, **row} for name, row in rows.items()], indent=1))
        return 0
    print(f"{'batch':12}{'speed-up':>10}{'limit':>10}{'share':>10}{'moves':>10}")
    for name, row in rows.items():
        share = row["balanced"] / row["limit"]
        print(f"{name:12}{row['balanced']:>10.2f}{row['limit']:>10.2f}{share:>10.2f}{row['moves']:>10.1f}")
    return 0


def _replay(file: str, pid: int | None) -> int:
    with open(0 if file == "-" else file, "rb") as stream:
        data = stream.read()
    try:
        decisions = load_dump(data)
    except msgspec.MsgspecError as error:
        print(f"omsim: {file} is no output of mosctl --json decisions: {error}", file=sys.stderr)
        return 2
    different = 0
    for decision in decisions:
        again = choose(decision.view, decision.seed)
        different += again != decision.choice
        verdict = "the same again" if again == decision.choice else f"now DIFFERENT: {again}"
        choice = str(decision.choice).replace("MoveTo(", "Move(", 1)  # the word that the releases print
        print(f"at {decision.at:.1f} s: {choice}: {verdict}")
        for line in explain(decision, pid).lines if pid is not None else ():
            print(f"    {line}")
    return 1 if different else 0


def _target(options: argparse.Namespace, targets: Mapping[str, Target]) -> int:
    start_cost = None if options.mosrun else options.start_cost
    effort = Effort(options.seeds, options.runs, options.seconds, options.seed, start_cost=start_cost)
    if options.jobs == 1:
        return _measure(options, targets, effort)
    with multiprocessing.Pool(options.jobs) as pool:
        return _measure(options, targets, msgspec.structs.replace(effort, each=pool.imap))


def _measure(options: argparse.Namespace, targets: Mapping[str, Target], effort: Effort) -> int:
    names = list(targets) if options.name == "all" else [options.name]
    checks: list[tuple[str, TargetCheck]] = []
    for name in names:
        for check in targets[name](effort, lambda text: print(f"  {text}", file=sys.stderr, flush=True)):
            checks.append((name, check))
            if not options.json:
                _print_check(name, check)
    if options.json:
        rows = [{"target": n, **msgspec.to_builtins(c), "passed": c.passed} for n, c in checks]
        print(json.dumps(rows, indent=1))
    return 0 if all(check.passed for _, check in checks) else 1


def _print_check(name: str, check: TargetCheck) -> None:
    value = check.value
    sign = ">=" if check.at_least else "<="
    verdict = "reached" if check.passed else "MISSED"
    print(
        f"{name}: {check.name}: {value.mean:.3f} [{value.low:.3f}, {value.high:.3f}] {sign} {check.bound:.3g}:"
        f" {verdict}",
        flush=True,
    )


if __name__ == "__main__":
    sys.exit(main())
