"""Tests of `cosigner cutover` with stand-ins. Arguments select the tests whose names contain one of them."""

import json
import os
import re
import shlex
import shutil
import socket
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from cluster import BINARY, Cluster, wait_until
from world import CHANGES, CONFIG, KEY, NODE, SECRET, STATE, SharedHorcrux, Step, World, is_change, label

DOCTOR = "10.0.0.13/doctor.reply"
HORCRUX_CONFIG = "10.0.0.12/.horcrux/config.yaml"
LAST_COSIGNER = "--cosigner root@10.0.0.13"


def new_world(cluster: Cluster, chain: str, kind: str) -> World:
    return SharedHorcrux(cluster, chain) if kind == "shared" else World(cluster, chain, kind)


@contextmanager
def staged(kind: str, chain: str = "test-1") -> Iterator[World]:
    with Cluster() as cluster:
        cluster.start(chain)
        yield new_world(cluster, chain, kind)


def at(command: str, action: str) -> str:
    return f'if [[ $command == "{command}"* ]]; then {action}; fi'


def interruptions(kind: str) -> None:
    """The connection drops after each remote command. The command is also killed before each that changes something."""

    @contextmanager
    def fresh_world() -> Iterator[World]:
        with staged(kind) as world:
            if kind == "tmkms":
                world.add_signer("10.0.0.6", "tmkms", "standby state.json")
                world.arguments += " --signer root@10.0.0.6 tmkms 'standby state.json'"
            yield world

    def drop(world: World, step: Step) -> None:
        steps = label(world.run(1, "command again", after=f"! {step.condition()} || exit 255"))
        assert not any(later.function in CHANGES for later in steps[steps.index(step) + 1 :])

    with fresh_world() as world:
        steps = label(world.finish())
    approval = next(step for step in steps if step.function == "begin")

    # Up to the first approval, each run is also the rerun of the previous one. A third call is a poll,
    # which another run may not make.
    with fresh_world() as world:
        for step in steps[: steps.index(approval)]:
            if step.times <= 2:
                drop(world, step)
        world.finish()

    for step in steps[steps.index(approval) :]:
        if step.times == 1:
            with fresh_world() as world:
                drop(world, step)
                world.finish()
    for step in steps:
        if step.function in CHANGES:
            with fresh_world() as world:
                world.run(-9, before=f"! {step.condition()} || {{ kill -9 $SCRIPT_PID; exit 255; }}")
                world.finish()


def report(world: World, not_ready: str = "no_validator", **chain: object) -> None:
    """Replaces fields in the last cosigner's status."""
    status = world.cluster.status(world.cluster.homes[2]) | {"not_ready": [not_ready]}
    status["chains"][0].update(chain)
    world.write("10.0.0.13/status.reply", json.dumps(status))


def name_another_node(world: World) -> None:
    world.add_unit(f"{NODE}/units/junod")
    pid = world.cluster.spawn("sleep", "600", log=world.dir / "junod", as_service=True)
    world.write(f"{NODE}/units/junod/MainPID", str(pid))
    world.retype("gaiad", "junod")


def dial_another_machine(world: World) -> None:
    world.edit(CONFIG, world.cluster.laddr, "tcp://0.0.0.0:26659")
    world.arguments += " --no-relay tcp://198.51.100.1:26659"


def take_the_port(world: World) -> None:
    other_node = world.cluster.enter_context(socket.create_server(("127.0.0.1", 0)))
    world.arguments += f" --no-relay tcp://127.0.0.1:{other_node.getsockname()[1]}"


def link(world: World, path: str, target: str) -> None:
    (world.dir / path).parent.mkdir(parents=True, exist_ok=True)
    (world.dir / path).symlink_to(os.path.relpath(world.dir / target, (world.dir / path).parent))


def name_as_state(world: World, content: str) -> None:
    world.write(f"{world.units[0]}/sign", "")
    world.write("10.0.0.5/tmkms/state.json", content)


def run_the_node_in_the_unit(world: World) -> None:
    world.write("10.0.0.5/.gaia/data/LOG", "")
    pid = world.cluster.spawn("sleep", "600", log=world.dir / "10.0.0.5/.gaia/data/LOG", as_service=True)
    world.write(f"{world.units[0]}/MainPID", str(pid))


def use_a_proxy(world: World) -> None:
    for number in 11, 12, 13:
        world.edit(
            f"10.0.0.{number}/.horcrux/config.yaml",
            f'{world.cluster.laddr}\ngrpcAddr: ""',
            "tcp://127.0.0.1:9\ngrpcAddr: :5555",
        )


# The old signer, the expected error, and the mistake.
MISTAKES: list[tuple[str, str, Callable[[World], None]]] = [
    ("node", "every cosigner", lambda w: w.retype(LAST_COSIGNER, "")),
    ("node", "every cosigner", lambda w: w.retype("10.0.0.13", "10.0.0.12")),
    ("node", "every cosigner", lambda w: report(w, address="00")),
    ("node", "not ready", lambda w: report(w, not_ready="state_fenced")),
    ("node", "not ready", lambda w: report(w, able=[3])),
    ("node", "suspended", lambda w: report(w, key_state="suspended")),
    ("node", "handed over", lambda w: report(w, stopped="handed_over")),
    ("node", "unknown", lambda w: w.retype("test-1", "test-2")),
    ("node", "not verified", lambda w: w.write(DOCTOR, "")),
    ("node", "not verified", lambda w: w.edit(DOCTOR, '"ok"', '"warning"')),
    ("node", "not verified", lambda w: w.edit(DOCTOR, "other-1", "test-1")),
    ("node", "not verified", lambda w: w.edit(DOCTOR, '"test-1"', '"test-2"')),
    ("node", "not verified", lambda w: w.edit(DOCTOR, '"address": "unix', '"address": "noise')),
    ("node", "not verified", lambda w: report(w, nodes=[])),
    ("node", "different addresses", lambda w: w.edit(DOCTOR, '"node": "tcp', '"node": "unix')),
    ("node", "not a valid", lambda w: w.retype("gaiad", "gaiad --no-relay 127.0.0.1:1")),
    ("node", "is in use", take_the_port),
    ("node", "directory is missing", lambda w: w.retype("gaiad", "gaiad --no-relay unix:///nowhere/a.sock")),
    ("node", "not an IP address of", lambda w: w.retype("gaiad", "gaiad --no-relay tcp://198.51.100.1:26659")),
    ("tmkms", "not an IP address of", dial_another_machine),
    ("node", "does not exist", lambda w: w.retype("gaiad", "gaia")),
    ("node", "not this node", name_another_node),
    ("node", "may only start a container", lambda w: w.write(f"{w.units[0]}/MainPID", "0")),
    (
        "node",
        "above all tables",
        lambda w: w.edit(CONFIG, 'priv_validator_laddr = ""\n[rpc]', '[rpc]\npriv_validator_laddr = ""'),
    ),
    ("node", "[priv-validator]", lambda w: w.edit(CONFIG, "[p2p]", "[priv-validator]")),
    (
        "node",
        "default priv_validator_state_file",
        lambda w: w.edit(CONFIG, "[rpc]", 'priv_validator_state_file = "s"\n[rpc]'),
    ),
    (
        "node",
        "Give that node a copy",
        lambda w: w.write(CONFIG.replace(".gaia", ".consumer"), f'priv_validator_key_file = "{w.dir / KEY}"'),
    ),
    ("node", "is read-only", lambda w: (w.dir / NODE / "system").rmdir()),
    ("node", "Replace the link", lambda w: link(w, KEY.replace(".gaia", ".consumer"), KEY)),
    ("node", "is a link", lambda w: w.write(f"{w.units[0]}/FragmentPath", f"{w.dir}/bin/ssh")),
    ("node", "not the cosigners' key", lambda w: w.edit(KEY, w.address, "00")),
    ("node", "default priv_validator_key_file", lambda w: w.edit(CONFIG, "config/priv", "keys/priv")),
    ("node", "add priv_validator_laddr", lambda w: w.edit(CONFIG, "priv_validator_laddr", "#")),
    ("node", "has a remote signer", lambda w: w.edit(CONFIG, '""', '"unix://kms.sock"')),
    ("node", "already exists", lambda w: w.write(f"{NODE}/.gaia/old-signer/key", "")),
    ("node", "cutover.state already exists", lambda w: w.write(f"{NODE}/.gaia/cosigner-cutover.state", "")),
    ("node", "of chain test-1", lambda w: w.edit(f"{w.units[0]}/sign", "}", ', "signbytes": "0102"}')),
    ("node", "has not signed", lambda w: w.write(f"{w.units[0]}/sign", "")),
    ("tmkms", "10.0.0.55: failed", lambda w: w.retype("10.0.0.5", "10.0.0.55")),
    ("tmkms", "keeps its state in", lambda w: w.retype("state.json", "stat.json")),
    ("tmkms", "not a state file", lambda w: name_as_state(w, json.dumps({"height": "1", "priv_key": SECRET}))),
    ("tmkms", "not a state file", lambda w: name_as_state(w, f'{{"height": "1"}}\n{SECRET}')),
    ("tmkms", "but the chain is at 9000", lambda w: w.edit(f"{NODE}/rpc.reply", "HEIGHT", "9000")),
    ("tmkms", "is on chain juno-1", lambda w: w.edit(f"{NODE}/rpc.reply", "test-1", "juno-1")),
    ("tmkms", "nothing confirms", lambda w: w.write(f"{NODE}/rpc.reply", "")),
    ("tmkms", "would also stop gaiad.service", lambda w: w.write(f"{w.units[0]}/RequiredBy", "gaiad.service")),
    ("tmkms", "runs the node", run_the_node_in_the_unit),
    ("tmkms", "none of the old signer's units", lambda w: w.write(f"{w.units[0]}/ActiveState", "failed")),
    ("tmkms", "is read-only", lambda w: (w.dir / "10.0.0.5/system").rmdir()),
    ("cometkms", "keeps its state in", lambda w: w.edit(f"{w.units[1]}/ExecStart", ".cmkms", ".other")),
    ("tmkms", "does not run cosmos/kms", lambda w: w.retype("--from tmkms", "--from kms")),
    (
        "tmkms",
        "must serve only",
        lambda w: w.edit("10.0.0.5/tmkms.toml", "[[v", '[[validator]]\nchain_id = "juno-1"\n[[v'),
    ),
    ("tmkms", "new signer dials", lambda w: w.edit(CONFIG, w.cluster.laddr, "")),
    ("tmkms", "cosigners' key", lambda w: w.edit(f"{NODE}/rpc.reply", w.address, "00")),
    ("kms", "must serve only", lambda w: w.edit("10.0.0.5/.kms/kms.yaml", "chains:", "chains:\n  - id: juno-1")),
    ("horcrux", "has 3 machines", lambda w: w.retype("--signer root@10.0.0.13", "--signer root@10.0.0.12")),
    ("horcrux", "is not Horcrux's", lambda w: w.retype("state/test-1_priv_validator_state", "test-1_shard")),
    ("horcrux", "does not run the Horcrux", lambda w: w.write(f"{w.units[1]}/MainPID", str(os.getpid()))),
    ("horcrux", "shard is not in /nowhere", lambda w: w.edit(HORCRUX_CONFIG, "grpcAddr", "keyDir: /nowhere\ngrpcAddr")),
    ("horcrux", "behind a proxy", use_a_proxy),
    ("shared", "keep a quorum", lambda w: w.write(f"{w.units[2]}/ActiveState", "failed")),
    ("shared", "on one line", lambda w: w.edit(HORCRUX_CONFIG, ":9\n", ":9\n  connPubKey: x\n")),
    ("shared", "Pass --node for each", lambda w: report(w, nodes=[w.cluster.validator] * 4)),
    (
        "shared",
        "no relay of its own",
        lambda w: w.retype("10.0.0.3 .gaia", f"10.0.0.3 .gaia --node root@{NODE} .gaia/."),
    ),
    ("shared", "Replace the link", lambda w: link(w, "10.0.0.12/keys/consumer-1_shard.json", w.shard("10.0.0.12"))),
]


def test_mistakes_are_found_before_anything_changes() -> None:
    with staged("node") as first:
        for kind, error, make_mistake in MISTAKES:
            world = new_world(first.cluster, first.chain, kind)
            make_mistake(world)
            world.changes_nothing(1, error)


def test_usage() -> None:
    with staged("node") as world:
        arguments = world.arguments
        for extra in (
            "--watch 0",
            "--node a b",
            "--check --abort",
            "--signer a b c",
            "--cosigner",
            "--home --check",
            "--chek",
        ):
            world.arguments = f"{arguments} {extra}"
            assert world.run(2) == []
        world.arguments = f"{arguments} --check"
        world.changes_nothing(0, "checks have passed")


def test_doctor_runs_as_the_owner_of_the_home_directory() -> None:
    with staged("kms") as world:
        # A directory of another user. No real command reads it, because all replies are recorded.
        foreign = world.dir / "foreign"
        if os.geteuid() == 0:
            foreign.mkdir()
            shutil.chown(foreign, "nobody")
        else:
            foreign.symlink_to("/")
        for number, home in enumerate(world.cluster.homes, 11):
            world.write(f"10.0.0.{number}/status.reply", json.dumps(world.cluster.status(home)))
        world.arguments += f" --check --home {foreign}"
        world.run()
        assert world.read("10.0.0.11/user") == foreign.owner()


def test_surviving_signer_prevents_activation() -> None:
    with staged("kms") as world:
        for survive in ("echo deactivating >units/kms/ActiveState", "echo enabled >units/kms/UnitFileState"):
            commands = world.run(1, "not stopped and disabled", after=at("block_unit", survive))
            assert "block_unit" in commands[-2], "a state was read before the stop was verified"
        world.run(1, "not stopped and disabled", after=at("read_state", "echo activating >units/kms/ActiveState"))

        world = World(world.cluster, world.chain, "kms")
        world.add_unit("10.0.0.5/units/other")
        world.write("10.0.0.5/units/other/WorkingDirectory", f"{world.dir}/10.0.0.5/.kms")
        world.retype("5 kms", "5 other")
        world.run(1, "STILL SIGNING")
        assert "command again" not in world.output

        # The corrected command is refused too, and prints the same abort.
        abort = world.output.splitlines()[-1]
        for wrong, right in ("5 other", "5 kms"), ("--watch 1", "--watch 2"):
            world.retype(wrong, right)
            world.changes_nothing(1, "other arguments")
            assert world.output.splitlines()[-1] == abort
        corrected, world.arguments = world.arguments, abort.removeprefix("  cosigner cutover ")
        assert "unblock_unit" not in "".join(world.run(1, "ANOTHER SIGNER IS VOTING"))
        world.write("10.0.0.5/units/kms/ActiveState", "inactive")
        world.run(0, "ssh root@10.0.0.5 systemctl start other")
        world.run(0, "validator is NOT VOTING")
        world.add_unit("10.0.0.5/units/kms")
        world.arguments = corrected
        world.units = ["10.0.0.5/units/kms"]
        world.finish()


def test_node_stays_stopped_until_activation_if_nothing_can_answer_it() -> None:
    with staged("node") as world:
        world.write(f"{NODE}/has-no-cosigner", "")
        for number in (11, 12, 13):
            world.write(f"10.0.0.{number}/begin.reply", '{"state": "pending", "message": ""}')
        world.run(1, "not active yet")
        assert world.read(f"{world.units[0]}/ActiveState") == "inactive" and world.address in world.read(KEY)
        assert world.cluster.laddr in world.read(CONFIG)

        # The key is suspended while the command is running.
        report(world)
        commands = world.run(
            1, "suspended", after=at("stop_node", "/bin/sed -i s/staged/suspended/g ../*/status.reply")
        )
        assert "begin" not in commands[-1]

        for reply in (*world.dir.glob("*/begin.reply"), *world.dir.glob("*/status.reply")):
            reply.unlink()
        assert not any(" start_unit " in command for command in world.finish())


def test_node_that_ignores_its_new_signer_is_found_while_an_abort_is_possible() -> None:
    with staged("node") as world:
        world.arguments += " --keep-key"
        world.write(f"{world.units[0]}/ignores-laddr", "")
        for error in "started without its new signer", "signed with its own key file":
            assert not any(" begin " in command for command in world.run(1, error))
            assert world.read(f"{world.units[0]}/ActiveState") == "inactive" and "--abort" in world.output
            world.write(f"{NODE}/rpc.reply", "")

        (world.dir / world.units[0] / "ignores-laddr").unlink()
        (world.dir / NODE / "at-start").rename(world.dir / "first-start")
        world.finish(keeps_key=True)


def test_watch_waits_for_a_slow_node_and_only_a_rerun_activates_after_its_exit() -> None:
    with staged("node") as world:
        world.write(f"{world.units[0]}/slow", "")
        after_start = at("start_unit", ": >rpc.reply")
        exit_late = at("answer_key", "! is_step 6 10.0.0.1 answer_key 12 || echo failed >units/gaiad/ActiveState")
        for code, last in (1, []), (0, ["begin", "begin", "move_key", "enable_unit", "remove_marker"]):
            steps = label(world.run(code, "does not stay running", after=after_start, before=exit_late))
            changes = [step.function for step in steps if step.function in CHANGES]
            assert sum(step.function == "answer_key" for step in steps) == 12
            assert changes[5:] == ["start_unit", "stop_node", *last]
        assert world.cluster.voter.activated_at == {"height": int(world.read("height")), "round": 0, "step": 3}


def test_node_that_has_asked_for_its_key_is_checked_again() -> None:
    with staged("node") as first:
        for error, fault in [
            ("has lost its priv_validator_laddr", "/bin/sed -i /^priv_validator_laddr/d .gaia/config/config.toml"),
            ("does not stay running", "echo failed >units/gaiad/ActiveState"),
        ]:
            world = World(first.cluster, first.chain, "node")
            assert not any(" begin " in command for command in world.run(1, error, after=at("answer_key", fault)))

        world = World(first.cluster, first.chain, "node")
        world.cluster.voter.is_running = lambda: False
        world.run(1, "cannot vote", after=at("begin", f"/bin/sed -i /^priv_validator_laddr/d ../{CONFIG}"))


def test_stalled_run_leaves_the_node_alone_after_an_abort() -> None:
    with staged("node") as first:
        for stalled_after in "stop_node", "can_start_early", "save_state", "swap_key", "answer_key":
            world = World(first.cluster, first.chain, "node")
            abort = "rm .gaia/*.unfinished; rm -f units/gaiad/keyless"
            functions = [step.function for step in label(world.run(1, "another run", after=at(stalled_after, abort)))]
            assert not set(functions[functions.index(stalled_after) + 1 :]) & set(CHANGES)


def test_node_never_starts_without_a_key_file_while_its_state_is_needed() -> None:
    with staged("node") as world:
        # The unit provides the key only while it is running.
        commands = world.run(1, after=at("stop_node", "rm .gaia/config/*_key.json"), before=at("begin", "exit 255"))
        assert not any(" start_unit " in command for command in commands)

        state = world.read(STATE)
        world.write(STATE, '{"height": "0", "round": 0, "step": 0}')
        world.abort(1, "must not start without its state")
        world.write(STATE, state)
        world.write(KEY, "another key")
        world.abort(1, "is not the validator's key")
        (world.dir / KEY).unlink()
        world.abort(0, "restore it BEFORE the start")


def test_state_that_the_early_start_lowers_is_not_lost() -> None:
    with staged("node") as world:
        lower = at("start_unit", f"/bin/sed -i s/$(<../height)/50/ ../{STATE}; exit 255")
        world.run(1, after=lower)
        assert '"50"' in world.read(STATE)
        world.abort(1, "has lowered its state")
        (world.dir / STATE).unlink()
        world.abort(1, "earlier content is in .gaia/cosigner-cutover.state")
        world.write(STATE, world.read(f"{NODE}/.gaia/cosigner-cutover.state"))
        world.abort()
        assert f'"{world.read("height")}"' in world.read(STATE)

        world = World(world.cluster, world.chain, "node")
        world.run(1, after=lower)
        world.finish()


def test_abort_stops_and_refuses_a_node_that_has_signed_since_its_early_start() -> None:
    with staged("node") as world:
        files = {path: world.read(path) for path in (KEY, CONFIG)}
        world.write(f"{world.units[0]}/ignores-laddr", "")
        world.run(1, after=at("start_unit", "exit 255"))
        for path, text in files.items():
            world.write(path, text)

        for _ in range(2):
            world.abort(1, "would DOUBLE-SIGN")
            assert world.read(f"{world.units[0]}/ActiveState") == "inactive"
        # Another file at the same step can hold another vote.
        saved = world.dir / NODE / ".gaia/cosigner-cutover.state"
        saved.write_text(json.dumps(dict(reversed(json.loads(world.read(STATE)).items()))))
        world.abort(1, "would DOUBLE-SIGN")
        saved.unlink()
        world.abort(0, "systemctl restart gaiad")


def test_unit_that_keeps_retrying_its_node_prevents_the_activation() -> None:
    with staged("node") as world:
        world.write(f"{world.units[0]}/slow", "")
        no_node = at("start_unit", ": >rpc.reply; rm units/gaiad/MainPID")
        # The command gives up after a minute. Slow polls keep the processor free meanwhile.
        commands = world.run(1, "does not stay running", before=at("answer_key", "sleep 10"), after=no_node)
        assert not any(" begin " in command for command in commands)


def test_rerun_after_half_a_move_and_after_success() -> None:
    with staged("node") as world:
        # The script of 0.4.0 started the node after the activation, and moved its state file first.
        world.write(f"{NODE}/has-no-cosigner", "")
        half = "mkdir .gaia/old-signer; mv .gaia/data/*.json .gaia/old-signer; exit 255"
        world.run(1, before=at("move_key", half))
        world.edit(CONFIG, world.cluster.laddr, "")
        world.arguments += " --check"
        world.changes_nothing(1, "its own key file")
        world.retype(" --check", "")
        world.edit(CONFIG, '""', f'"{world.cluster.laddr}"')
        assert not any(" stop_node " in command or " disable_unit " in command for command in world.finish())
        world.changes_nothing(0, "already active")
        world.edit(CONFIG, world.cluster.laddr, "")
        world.changes_nothing(1, "its own key file")


def later_stop(command: str) -> None:
    """An unfinished cutover is repeated after a stop, with a state that `begin` would accept."""
    with staged("kms") as world, ThreadPoolExecutor() as pool:
        cluster = world.cluster
        world.run(1, before=at("remove_marker", "exit 255"))
        wait_until(lambda: cluster.record(world.chain, 2)["key_state"] == "active", "the third cosigner")
        cluster.voter.is_running = lambda: False
        cluster.wait_ready()
        words = [*command.split(), "--chain-id", world.chain, "--wait", "60", "--home"]
        list(pool.map(partial(cluster.run, *words), cluster.homes[:2]))
        world.edit("10.0.0.5/.kms/state/test-1.json", world.read("height"), "1500")
        world.changes_nothing(1, "paused, suspended or handed over")


def test_json_and_a_cosigner_whose_rpc_fails() -> None:
    def result(code: int) -> tuple[object, object]:
        world.run(code)
        parsed = json.loads(world.output.splitlines()[0])
        return parsed["changed"], parsed["state"]

    with staged("kms") as world:
        world.arguments += " --json"
        world.write("10.0.0.11/begin.reply", '{"state": "failed", "message": "the RPC has failed"}')
        world.write("10.0.0.12/begin.reply", '{"state": "pending", "message": ""}')
        assert result(1) == (None, "failed") and "the RPC has failed" in world.output
        (world.dir / "10.0.0.12/begin.reply").unlink()
        assert [result(0), result(0)] == [(True, "done"), (False, "done")]


def test_no_vote_is_a_failure() -> None:
    with staged("tmkms") as world:
        world.cluster.voter.is_running = lambda: False
        world.arguments += " --wait 2"
        world.run(1, "THE VALIDATOR IS NOT VOTING")
        assert "ACTIVE" in world.output and "abort" not in world.output
        assert not any(map(is_change, world.abort(1, "too late")))

        world.cluster.voter.is_running = lambda: True
        world.retype(" --wait 2", "")
        world.finish()
        assert "root@10.0.0.5:/keys/shared.key (left in place" in world.output


def test_node_that_signs_with_its_own_key_is_stopped_and_its_votes_are_covered() -> None:
    with staged("node") as world:
        world.cluster.voter.is_running = lambda: False
        world.write(f"{NODE}/has-no-cosigner", "")
        world.write(f"{world.units[0]}/ignores-laddr", "")
        world.run(1, "signed with its own key file")
        assert world.read(f"{world.units[0]}/ActiveState") == "inactive"
        for member in range(3):
            assert world.cluster.record(world.chain, member)["watermark"]["height"] == int(world.read("height"))

        # The node has run once more, while nothing was watching.
        world.edit(STATE, world.read("height"), "700")
        (world.dir / world.units[0] / "ignores-laddr").unlink()
        world.write(f"{world.units[0]}/ActiveState", "activating")
        world.run(1, "does not stay running", after=at("enable_unit", "echo failed >units/gaiad/ActiveState"))
        assert world.cluster.record(world.chain)["watermark"]["height"] == 700


def linked_key(target: str, is_moved: bool) -> None:
    with staged("node") as world:
        (world.dir / KEY).rename(world.dir / target)
        link(world, KEY, target)
        world.run(1, after=at("start_unit", "exit 255"))
        world.abort()
        assert os.readlink(world.dir / KEY).startswith("../") and world.address in world.read(target)

        world.add_unit(world.units[0])
        (world.dir / world.units[0] / "keyless").unlink()
        world.run()
        assert not (world.dir / KEY.replace(".gaia", "at-start")).is_symlink()
        assert (world.dir / target).exists() != is_moved
        assert is_moved or f"{world.dir}/{target} (left in place" in world.output
        assert (world.dir / KEY.replace("config", "old-signer")).exists() == is_moved


def test_moved_shard_shares_no_file_with_another_chain() -> None:
    """The manual's `shred` would destroy the other chain's shard through a link."""
    with staged("shared") as world:
        symbolic, hard = (world.dir / world.shard(host) for host in ("10.0.0.11", "10.0.0.12"))
        for shard, make_link in (symbolic, os.symlink), (hard, os.link):
            shard.replace(shard.with_name("juno-1_shard.json"))
            make_link(shard.with_name("juno-1_shard.json"), shard)

        before = world.signer_files()
        world.run(1, before=at("begin", "exit 255"))
        assert not (symbolic.parent / "old-signer" / symbolic.name).exists()
        assert (hard.parent / "old-signer" / hard.name).stat().st_nlink == 1
        world.run(1, "connection was lost", before=at("begin", "exit 255"))
        assert " begin " in world.read("commands")
        world.abort()
        assert symbolic.is_symlink() and world.signer_files() == before


def test_rerun_needs_no_settings_of_a_stopped_signer() -> None:
    with staged("tmkms") as world:
        world.run(1, after=at("block_unit", "rm units/tmkms/ExecStart; exit 255"))
        world.finish()


def test_marker_on_some_nodes_skips_no_check_and_an_idle_chain_is_named() -> None:
    with staged("shared") as world:
        world.run(1, after=at("write_marker", "exit 255"))
        world.write(f"{world.units[2]}/ActiveState", "failed")
        world.changes_nothing(1, "keep a quorum")

        world.add_unit(world.units[2])
        world.write("10.0.0.11/keys/idle-1_shard.json", "")
        world.write("10.0.0.11/.horcrux/state/idle-1_priv_validator_state.json", '{"height": "5", "step": 3}')
        os.utime(world.dir / "10.0.0.11/.horcrux/state/idle-1_priv_validator_state.json", (0, 0))
        world.finish()
        assert re.findall(r"NOT VOTING on chain ([\w-]+)", world.output) == ["idle-1"] * 2


def test_network_with_another_setting_is_refused() -> None:
    with staged("node", "thorchain-1") as world:
        world.changes_nothing(1, "the flag --priv_validator_laddr")


def abort(kind: str) -> None:
    """The abort follows an interruption at each change, and one approval. It is itself interrupted."""
    with staged(kind) as first:
        with_approval = at("begin", "exit 255")
        steps = [step for step in label(first.run(1, after=with_approval)) if step.function in CHANGES]
        first.abort()

        for step in steps:
            world = new_world(first.cluster, first.chain, kind)
            before = world.signer_files()
            world.run(1, "--abort", after=f"! {step.condition()} || exit 255")
            world.arguments += " --abort"
            world.run(1, after=at("withdraw", "exit 255"))
            world.retype(" --abort", "")
            world.changes_nothing(1, "an abort is unfinished")

            commands = world.abort(0, "stays staged")
            stopped = [unit for unit in world.units if world.read(f"{unit}/ActiveState") != "active"]
            assert world.signer_files() == before
            assert not any(word in command for command in commands for word in ("enable_unit", "start_unit", "restart"))
            assert all(
                re.search(rf"ssh root@{unit.split('/')[0]} '?systemctl (start|restart)", world.output)
                for unit in stopped
            )
            world.abort(0, "No cutover is unfinished")
            assert world.signer_files() == before

        # No approval has survived, so one more does not activate the key.
        begin: list[str | Path] = [
            "begin",
            "--json",
            "--state-file",
            world.dir / "state.json",
            "--home",
            world.cluster.homes[1],
        ]
        world.write("state.json", json.dumps({"height": world.read("height"), "round": 0, "step": 3}))
        assert json.loads(world.cluster.run(*begin))["state"] == "pending"


def test_abort_needs_every_cosigner_and_ends_a_running_cutover() -> None:
    with staged("kms") as world:
        commands = world.run(
            1, "another run", after=at("block_unit", "/bin/sed -i 's/$/ aborting/' ../*/.gaia/*.unfinished")
        )
        assert not any(" begin " in command for command in commands)

        world.write("10.0.0.13/approve.reply", "chain test-1: DO NOT START its old signer.")
        assert "withdraw" in world.abort(1, "do not permit")[-1]


def test_abort_starts_no_standby() -> None:
    with staged("tmkms") as world:
        for host, state in ("10.0.0.6", "disabled"), ("10.0.0.7", "masked"):
            world.add_signer(host, "tmkms", "state.json")
            world.write(f"{world.units[-1]}/ActiveState", "inactive")
            world.write(f"{world.units[-1]}/UnitFileState", state)
            world.arguments += f" --signer root@{host} tmkms state.json"
        (world.dir / world.units[-1] / "ExecStart").unlink()

        before = world.signer_files()
        for _ in range(2):
            world.run(1, before=at("begin", "exit 255"))
        world.abort()
        assert re.findall("ssh .*", world.output) == ["ssh root@10.0.0.5 systemctl start tmkms"]
        assert world.signer_files() == before


def test_abort_lets_only_the_signer_with_the_highest_state_run() -> None:
    def standby_after(interruption: str, state: str) -> World:
        """The standby takes over once the primary is blocked. It is in `state` when the run ends."""
        world = World(first.cluster, first.chain, "tmkms")
        world.add_signer("10.0.0.6", "tmkms", "state.json")
        world.write(f"{world.units[1]}/ActiveState", "inactive")
        world.arguments += " --signer root@10.0.0.6 tmkms state.json"
        world.run(1, after=at(interruption, "exit 255"))
        world.edit("10.0.0.6/state.json", "100", "500")
        world.write("height", "500")
        world.write(f"{world.units[1]}/ActiveState", state)
        return world

    with staged("tmkms") as first:
        for interruption, state, starts in [
            ("begin", "inactive", ["ssh root@10.0.0.6 systemctl start tmkms"]),
            ("block_unit", "active", []),
        ]:
            world = standby_after(interruption, state)
            world.abort(0, "10.0.0.5: tmkms stays blocked")
            assert re.findall("ssh .*", world.output) == starts
            assert world.read(f"{world.units[0]}/UnitFileState") == "disabled"
            assert list(world.dir.glob("10.0.0.5/system/*/*"))

        world = standby_after("block_unit", "inactive")
        world.write(f"{world.units[1]}/UnitFileState", "masked")
        world.abort(1, "has the highest state, but is masked")
        world.write("10.0.0.5/tmkms/state.json", world.read("10.0.0.6/state.json"))
        world.abort(0, "ssh root@10.0.0.5 systemctl start tmkms")

        # A standby that is running or enabled with a lower state is not taken for the signer.
        world = standby_after("block_unit", "activating")
        world.edit("10.0.0.6/state.json", "500", "100")
        for state in "activating", "inactive":
            world.write(f"{world.units[1]}/ActiveState", state)
            assert "unblock_unit" not in "".join(world.abort(1, "10.0.0.6: stop and disable tmkms first"))


def test_abort_starts_no_spare_of_a_cluster() -> None:
    with staged("cometkms") as world:
        world.write(f"{world.units[2]}/ActiveState", "inactive")
        world.run(1, before=at("begin", "exit 255"))
        world.abort()
        assert re.findall(r"ssh root@(\S+)", world.output) == ["10.0.0.11", "10.0.0.12"]

        # The operator has stopped all of them before a rerun, so none is known to have been running.
        world = World(world.cluster, world.chain, "cometkms")
        world.run(1, after=at("write_marker", "exit 255"))
        for unit in world.units:
            world.write(f"{unit}/ActiveState", "inactive")
        world.run(1, before=at("begin", "exit 255"))
        world.abort(0, "validator is NOT VOTING")


def test_abort_needs_the_state_and_leaves_no_approval() -> None:
    with staged("kms") as world:
        world.run(1, after=at("begin", "exit 255"))
        world.retype(".gaia", ".gaiad")
        world.abort(1, "config.toml is missing")
        world.retype(".gaiad", ".gaia")

        marker = world.dir / NODE / ".gaia/cosigner-cutover.unfinished"
        marker.rename(world.dir / "marker")
        world.abort(0, "no approval is pending")
        assert not world.cluster.status(world.cluster.homes[0]).get("pending")

        (world.dir / "marker").rename(marker)
        world.write("10.0.0.5/.kms/state/test-1.json", "")
        world.abort(1, "test-1.json is not a state file. The old signer must not start without its state")
        world.write("10.0.0.5/.kms/state/test-1.json", '{"height": "900", "round": 0, "step": 3}')
        world.abort(0, "could NOT show whether another signer")


def test_abort_prints_restarts_that_keep_the_quorum_and_spare_the_leader() -> None:
    def printed() -> list[tuple[str, str]]:
        """The machine of each restart, and the leader after it."""
        world.abort()
        commands = [shlex.split(line) for line in re.findall("ssh .*", world.output)]
        scripts = [(host[-1], shlex.split(" ".join(words))) for _, host, *words in commands]
        assert all(words[:3] == ["systemctl", "restart", "horcrux"] for _, words in scripts)
        return [(host, words[-1] if "/opt/my horcrux" in words else "") for host, words in scripts]

    with staged("shared") as world:
        world.run(1, after=at("write_marker", "exit 255"))
        assert printed() == [("2", "3"), ("1", "2"), ("3", "1")]

        world.run(1, after=at("write_marker", "exit 255"))
        world.write(f"{world.units[2]}/ActiveState", "inactive")
        assert printed() == [("3", ""), ("2", "3"), ("1", "2")]


def test_shared_horcrux_keeps_waiting_for_a_chain_that_stops() -> None:
    with staged("shared") as world:
        stop = 'for unit in "$WORLD"/*/units/horcrux; do touch "$unit/stuck"; done; touch -d 2001-01-01 ../*/.horcrux/state/juno*'
        commands = world.run(
            1, after=at("restart_without", stop), before="! is_step 4 10.0.0.12 horcrux_votes 9 || exit 255"
        )
        assert sum(" restart_without " in command for command in commands) == 1

        # A rerun cannot tell that from a halted chain, even if it has to start every machine.
        for unit in world.units:
            world.write(f"{unit}/ActiveState", "inactive")
        world.run(0, "NOT VOTING on chain juno-1")


def test_shared_horcrux_restarts_in_turn() -> None:
    with staged("shared") as world:
        commands = world.finish()
        restarts = [step for step, command in enumerate(commands) if " restart_without " in command]
        assert [commands[step].split()[0][-1] for step in restarts] == ["2", "1", "3"]
        assert [commands[step].split()[3] for step in restarts] == [
            "3",
            "2",
            "1",
        ] and "WARNING: Horcrux" not in world.output
        assert not any(" read_state " in command for command in commands[restarts[0] : restarts[-1]])
        world.changes_nothing(0, "already active")

        world.write(world.shard("10.0.0.13"), SECRET)
        world.changes_nothing(1, "Horcrux can sign with")


def test_shared_horcrux_waits_for_a_machine_that_does_not_rejoin() -> None:
    with staged("shared") as world:
        commands = world.run(
            1,
            after=at("restart_without", "touch units/horcrux/stuck"),
            before="! is_step 4 10.0.0.12 horcrux_votes 9 || exit 255",
        )
        assert sum(" restart_without " in command for command in commands) == 1

        # A machine that was left stopped is restarted before any other stops.
        (world.dir / world.units[1] / "stuck").unlink()
        world.write(f"{world.units[1]}/ActiveState", "inactive")
        world.finish()


def test_shared_horcrux_interruptions() -> None:
    with staged("shared") as world:
        steps = label(world.finish())
    for step in steps:
        if step.function == "restart_without":
            with staged("shared") as world:
                world.run(1, "command again", after=f"! {step.condition()} || exit 255")
                world.finish()


def remote_signer(kind: str) -> None:
    with staged(kind) as world:
        world.edit(CONFIG, world.cluster.laddr, world.cluster.laddr.replace("127.0.0.1", "0.0.0.0"))
        config = world.read(CONFIG)
        world.finish()
        assert world.read(CONFIG) == config
        world.changes_nothing(0, "already active")
        world.add_unit(world.units[-1])
        world.changes_nothing(1, "stop it NOW")


def standalone_keeps_key(chain: str, flags: str, config_file: str = "app.toml", content: str = "") -> None:
    with Cluster(size=1) as cluster:
        cluster.start(chain)
        world = World(cluster, chain, "node")
        world.write(f"{NODE}/.gaia/config/{config_file}", content)
        (world.dir / "10.0.0.11/doctor.reply").unlink()
        world.retype(f"--cosigner root@10.0.0.12 {LAST_COSIGNER}", flags)
        world.changes_nothing(1, "not verified")
        world.arguments += f" --no-relay {cluster.laddr}"
        world.finish(keeps_key=True)


def test_real_relay() -> None:
    with Cluster() as cluster:
        init = ["relay", "init", "--config", "relay.toml", "--chain-id", "test-1", "--node", f"unix://{cluster.socket}"]
        init += ["--listen", cluster.reserve_address(), "--ops-listen", cluster.reserve_address()]
        cluster.start("test-1", re.findall(r"noise://\w+@[\d.:]+\d", cluster.run(*init))[0])
        cluster.laddr = f"unix://{cluster.socket}"
        world = World(cluster, "test-1", "tmkms")
        for reply in world.dir.glob("*/doctor.reply"):
            reply.unlink()
        world.changes_nothing(1, "not verified")

        cluster.run(*init, "--signer", cluster.run("peer-id", "--home", cluster.homes[0]).strip())
        cluster.spawn(BINARY, "relay", "start", "--config", "relay.toml", log=cluster.dir / "relay.log")
        doctor = partial(cluster.run, "doctor", "--json", "--home", cluster.homes[0], check=False)
        wait_until(lambda: '"relay":' in doctor(), "the relay")
        world.finish()


TESTS: dict[str, Callable[[], None]] = {
    **{f"interruptions_{kind}": partial(interruptions, kind) for kind in ("node", "tmkms")},
    **{name.removeprefix("test_"): test for name, test in globals().items() if name.startswith("test_")},
    **{f"remote_signer_{kind}": partial(remote_signer, kind) for kind in ("horcrux", "kms", "cometkms")},
    **{f"abort_{kind}": partial(abort, kind) for kind in ("node", "horcrux", "shared")},
    "linked_key_inside": partial(linked_key, f"{NODE}/.gaia/key.json", True),
    "linked_key_outside": partial(linked_key, f"{NODE}/key.json", False),
    "later_pause": partial(later_stop, "chain pause --at-height 900"),
    "later_handover": partial(later_stop, "chain export"),
    "standalone_story": partial(standalone_keeps_key, "story-1", ""),
    "standalone_story_testnet": partial(standalone_keeps_key, "devnet-1", "", "story.toml"),
    "standalone_beacon_kit": partial(standalone_keeps_key, "devnet-1", "", "app.toml", "[beacon-kit.engine]\n"),
    "standalone_keep_key": partial(standalone_keeps_key, "devnet-1", "--keep-key --sudo"),
}


def passes(name: str) -> bool:
    started = time.monotonic()
    try:
        TESTS[name]()
    except Exception:
        print(f"test {name} ... FAILED\n{traceback.format_exc()}", flush=True)
        return False
    print(f"test {name} ... ok <{time.monotonic() - started:.1f}s>", flush=True)
    return True


def main() -> int:
    names = [name for name in TESTS if any(word in name for word in sys.argv[1:] or [""])]
    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(passes, names))
    is_ok = bool(results) and all(results)
    print(f"test result: {'ok' if is_ok else 'FAILED'}. {sum(results)} passed; {results.count(False)} failed")
    return 0 if is_ok else 1


if __name__ == "__main__":
    sys.exit(main())
