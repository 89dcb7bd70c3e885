"""The scenario language. `run(text)` executes a scenario and returns it with up-to-date output.

A line that begins with `> ` is a command, the indented lines after it are its output, and everything else is prose.
A FILTER lists words from a message's line (`n1->n2`, `->n2`, `Accept`, `slot=3`). An empty filter matches everything.

    nodes 3                     start nodes n1, n2, n3
    client NAME [n2 n1 n3] [timeout=30s]    start a client with these endpoints and this session timeout
    cluster 3 NAME NAME [timeout=30s]       nodes and clients, after a second with an election and new sessions
    limit NAME VALUE            change a limit of core/limits.py for this scenario

    deliver FILTER              deliver these messages, in the order in which they were sent
    drop FILTER | duplicate FILTER          drop them | resend them; the duplicate is marked `(copy)`
    hold FILTER                 from now on, hold such messages back; `free FILTER` ends it
    cut FILTER                  from now on, drop such messages; `heal` removes every cut
    flight                      print the messages in flight
    settle [TIME]               deliver everything while time passes, and print which values are chosen
    run TIME                    the same, but print only leaders and lease events
    advance TIME                let time pass without delivering anything

    suspect n2                  its connection to the leader breaks, so it may start an election, perhaps wrongly
    crash n1 | restart n1       stop it, losing all but its disk | start it from its disk
    wipe n1                     lose its disk, too
    stall n1 TIME               pause it for this long
    nodes?                      the state of each node | leases?   holders and waiting clients (at the latest node)

    NAME acquire LOCK [ttl=10s] [wait=5s] [detached] [norenew] [data=TEXT]     without `wait` it does not wait
    NAME release token=1 | renew token=1 [ttl=10s] | cancel LOCK | describe LOCK | close
    NAME dies                   it exits without closing its session
"""

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from lessor.client.sansio.records import Acquire, LeaseRecord, LeaseTerms
from lessor.client.states import LeaseState
from lessor.core import limits
from lessor.core.effects import Role
from lessor.core.errors import LessorError
from lessor.core.paxos.proposer import Stage
from lessor.core.wire.commands import Describe, Operation, Ping, Release, Renew
from lessor.core.wire.messages import PeerLost
from lessor.core.wire.results import Denied

from .syntax import NAMESPACE, claim, duration, ms, show, split_options
from .world import MESSAGES, NOTHING, OUTCOMES, SLOTS, Client, Node, World

REQUEST_TIMEOUT_MS = 5_000
COMMAND, INDENT = "> ", "    "


def run(text: str) -> str:
    """Run a scenario and return its text with up-to-date command output."""
    lines: list[str] = []
    script = Script()
    with pytest.MonkeyPatch.context() as patch:
        script.patch = patch
        patch.setattr(limits, "EVENT_BATCH_MS", 0)  # events are shown below the slot that produced them
        for number, line in enumerate(text.splitlines(), start=1):
            if line.startswith(" "):
                continue
            lines.append(line.rstrip())
            if line.startswith(COMMAND):
                try:
                    printed = script.perform(line.removeprefix(COMMAND).split())
                except Exception as error:
                    error.add_note(f"in line {number}: {line}")
                    raise
                lines += [f"{INDENT}{item}" for item in printed]
    return "\n".join(lines).rstrip("\n") + "\n"


class Script:
    """Interprets scenario commands, one method per command. The world collects their output."""

    patch: pytest.MonkeyPatch

    def __init__(self) -> None:
        self.world = World()
        self.acquires: dict[tuple[str, str], Acquire] = {}

    def perform(self, args: list[str]) -> list[str]:
        """Run one command; return its output."""
        world = self.world
        world.lines, world.level, world.prefix = [], MESSAGES, str
        command, *rest = args
        if command in world.clients:
            self._program(world.clients[command], *rest)
        elif command in COMMANDS:
            COMMANDS[command](self, rest)
        else:
            raise ValueError(f"unknown command: {command}")
        world.settle()
        return world.lines

    # --- nodes and clients -------------------------------------------------------------------------------------------

    def nodes(self, args: list[str]) -> None:
        world = self.world
        world.members = tuple(range(1, int(args[0]) + 1))
        world.nodes = {f"n{number}": Node(world, number) for number in world.members}
        for node in world.nodes.values():
            node.start()

    def limit(self, args: list[str]) -> None:
        name, value = args
        self.patch.setattr(limits, name, int(value))

    def client(self, args: list[str]) -> None:
        (name, *known), options = split_options(args)
        timeout_ms = duration(options.pop("timeout", "30s"))
        assert not options, options
        self.world.clients[name] = Client(self.world, name, known or list(self.world.nodes), timeout_ms)

    def cluster(self, args: list[str]) -> None:
        world = self.world
        (size, *names), options = split_options(args)
        world.level = NOTHING
        self.nodes([size])
        for name in names:
            self.client([name, *(f"{option}={value}" for option, value in options.items())])
        world.advance(500, world.deliver_all)
        for client in world.clients.values():
            client.protocol.now_ms = world.now
            client.protocol.call(Ping(()), on_done=lambda _: None)
            world.settle()
            world.deliver_all()
        world.advance(500, world.deliver_all)
        world.level = MESSAGES
        (leader,) = [node for node in world.nodes.values() if node.proposer.stage is Stage.LEADER]
        applied = {node.learner.applied_upto for node in world.nodes.values()}
        world.log(
            OUTCOMES, f"{leader.name} leads under {leader.proposer.ballot}, all have applied up to slot {applied.pop()}"
        )
        assert not applied
        sessions = [
            f"{name} has session s{client.protocol.session.number}"
            for name, client in world.clients.items()
            if client.protocol.session
        ]
        world.log(OUTCOMES, ", ".join(sessions))

    # --- messages ----------------------------------------------------------------------------------------------------

    def deliver(self, args: list[str]) -> None:
        world = self.world
        for flight in world.find(args):
            world.prefix = str
            world.log(MESSAGES, str(flight))
            world.prefix = lambda: "  "
            if flight in world.flights:  # its receiver may have stopped meanwhile
                world.deliver(flight)

    def drop(self, args: list[str]) -> None:
        for flight in self.world.find(args):
            self.world.flights.remove(flight)
            self.world.log(MESSAGES, f"{flight}, lost")

    def duplicate(self, args: list[str]) -> None:
        for flight in self.world.find(args):
            copy = replace(flight, copy=True)
            self.world.flights.append(copy)
            self.world.log(MESSAGES, str(copy))

    def hold(self, args: list[str]) -> None:
        self.world.held.append(args)

    def free(self, args: list[str]) -> None:
        self.world.held.remove(args)

    def cut(self, args: list[str]) -> None:
        self.world.cut.append(args)

    def heal(self, args: list[str]) -> None:
        assert not args
        self.world.cut = []

    def flight(self, args: list[str]) -> None:
        for flight in self.world.flights:
            if flight.matches(args):
                self.world.log(MESSAGES, str(flight))

    def settle(self, args: list[str]) -> None:
        self._flow(SLOTS, args)

    # --- time --------------------------------------------------------------------------------------------------------

    def run(self, args: list[str]) -> None:
        self._flow(OUTCOMES, args)

    def _flow(self, level: int, args: list[str]) -> None:
        world = self.world
        world.level, world.prefix = level, world.stamp if args else str
        world.deliver_all()
        world.advance(sum(map(duration, args)), world.deliver_all)

    def advance(self, args: list[str]) -> None:
        world = self.world
        world.prefix = world.stamp
        world.advance(duration(*args), lambda: None)

    # --- nodes -------------------------------------------------------------------------------------------------------

    def suspect(self, args: list[str]) -> None:
        (name,) = args
        node = self.world.nodes[name]
        rng, node.random_value = node.random_value, 0.0  # so that it starts an election at once
        node.inboxes[Role.PROPOSER].append(PeerLost(node.proposer.leader.node))
        self.world.settle()
        node.random_value = rng

    def crash(self, args: list[str]) -> None:
        for name in args:
            self.world.nodes[name].stop()

    def restart(self, args: list[str]) -> None:
        for name in args:
            assert not self.world.nodes[name].up, f"{name} runs"
            self.world.nodes[name].start()

    def wipe(self, args: list[str]) -> None:
        for name in args:
            assert not self.world.nodes[name].up, f"{name} runs"
            self.world.nodes[name].wipe()

    def stall(self, args: list[str]) -> None:
        *names, time = args
        for name in names:
            self.world.nodes[name].stalled_until = self.world.now + duration(time)

    def show_nodes(self, args: list[str]) -> None:
        for name, node in self.world.nodes.items():
            if args and name not in args:
                continue
            leader = node.proposer.leader
            stage = f"{node.proposer.stage.value}" + (f" under {leader}" if leader.node else "")
            clock = ms(node.learner.state.clock_ms)
            where = f"{stage}, applied {node.learner.applied_upto}, clock {clock}"
            self.world.log(OUTCOMES, f"{name} {where if node.up else 'down'}")

    def show_leases(self, args: list[str]) -> None:
        assert not args
        state = max(
            (node.learner for node in self.world.nodes.values() if node.up), key=lambda it: it.applied_upto
        ).state
        self.world.log(
            OUTCOMES, f"clock {ms(state.clock_ms)}, sessions {[it.session for it in state.open_sessions.records()]}"
        )
        for record in state.claims.records():
            self.world.log(OUTCOMES, show(state.queries.claim_info(record)))

    # --- clients -----------------------------------------------------------------------------------------------------

    def _program(self, client: Client, verb: str, *args: str) -> None:
        world, protocol = self.world, client.protocol
        protocol.now_ms = world.now
        deadline_ms = world.now + REQUEST_TIMEOUT_MS
        plain, options = split_options(list(args))
        token = int(options.get("token", 0))

        def on_event(outcome: Any) -> None:
            world.log(OUTCOMES, f"{client.name} {verb}: {_outcome(client, outcome)}")

        match verb:
            case "acquire":
                operation = claim(client.name, list(args))
                wait_ms = duration(options.get("wait", "5s"))
                until_ms = None if options.get("wait") == "forever" else world.now + wait_ms
                renew = "norenew" not in plain

                def acquired(outcome: Any) -> None:
                    if isinstance(outcome, LeaseRecord):
                        outcome.on_change = _watch(world, client)
                    on_event(outcome)

                acquire = protocol.acquire(
                    operation, on_done=acquired, deadline_ms=until_ms, terms=LeaseTerms(auto_renew=renew)
                )
                self.acquires[client.name, plain[0]] = acquire
            case "cancel":
                protocol.abandon(self.acquires[client.name, plain[0]])
            case "release" if token in protocol.leases:
                protocol.release(protocol.leases[token], on_done=on_event, deadline_ms=deadline_ms)
            case "renew" if token in protocol.leases:
                protocol.renew(
                    protocol.leases[token],
                    duration(options.get("ttl", "0s")),
                    on_done=on_event,
                    deadline_ms=deadline_ms,
                )
            case "release" | "renew" | "describe":
                protocol.call(_operation(verb, plain, options), on_done=on_event, deadline_ms=deadline_ms)
            case "close":
                protocol.close(on_done=on_event, deadline_ms=deadline_ms)
            case "dies":
                del world.clients[client.name]
            case _:
                raise ValueError(f"unknown verb: {verb}")


def _operation(verb: str, args: list[str], options: dict[str, str]) -> Operation:
    match verb:
        case "release":
            return Release(int(options["token"]))
        case "renew":
            return Renew(int(options["token"]), duration(options.get("ttl", "0s")))
        case _:
            return Describe(NAMESPACE, (args[0],))


def _watch(world: World, client: Client) -> Callable[[LeaseRecord], None]:
    def changed(lease: LeaseRecord) -> None:
        if lease.state is LeaseState.LOST:  # the response to a release is printed instead
            path = "/".join(lease.path)
            world.log(OUTCOMES, f"{client.name} has lost {path} token={lease.token}: {lease.reason}")

    return changed


def _outcome(client: Client, outcome: Any) -> str:
    match outcome:
        case LeaseRecord():
            until = ms(client.protocol.safe_until_ms(outcome))
            return f"holds {'/'.join(outcome.path)} token={outcome.token}, by its own clock until {until}"
        case Denied():
            return (
                f"denied, {outcome.holder} has token={outcome.token}" if outcome.token else f"denied, {show(outcome)}"
            )
        case LessorError():
            text = re.sub(
                r" \(is a majority of the nodes running.*\)", "", str(outcome)
            )  # the hint is too long for a line
            return f"{type(outcome).__name__}, {'indefinite' if outcome.indefinite else 'definite'}: {text}"
        case None:
            return "done"
        case _:
            return show(outcome)


COMMANDS: dict[str, Callable[[Script, list[str]], None]] = {
    **{
        name: getattr(Script, name)
        for name in "nodes client cluster limit deliver drop duplicate hold free cut heal flight settle run".split()
        + "advance suspect crash restart wipe stall".split()
    },
    "nodes?": Script.show_nodes,
    "leases?": Script.show_leases,
}
