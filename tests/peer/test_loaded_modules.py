"""A Peer and `healmpi hub` stand without the benchmark, and still read options as a run does."""

import json
import subprocess
import sys

import pytest
from support.peer.peers import DEADLINE_S, free_address

from healmpi.config.configuration import Config
from healmpi.config.protocol.catalogue import ALGORITHMS
from healmpi.config.protocol.configuration import ProtocolConfig
from healmpi.peer.options import plan_of
from healmpi.settings import UsageError, table_of
from healmpi.transport.tcp.key import write_key

OF_THE_BENCHMARK = ("healmpi.datasets", "healmpi.faults", "healmpi.config.configuration")

HUB = """
from healmpi.cli.dispatch import main
assert main(["hub", "--listen", address, "--key", key]) == 0
"""

PEERS = """
import time, torch, healmpi
models = [torch.nn.Linear(2, 2) for _ in range(2)]
peers = [healmpi.Peer(model, join=address, key=key, linger=0) for model in models]
last_round = max(peer.round for peer in peers) + 2
while any(peer.round < last_round for peer in peers):
    for model, peer in zip(models, peers):
        model.bias.data += 1
        peer.step()
    time.sleep(0.01)
for peer in peers:
    peer.close()
"""

PROGRAM = """
import json, sys
address, key = sys.argv[1:]
{}
names = [name for name in sys.modules if name.split(".")[0] == "healmpi"]
print(json.dumps(names))
"""


@pytest.mark.smoke
def test_working_peers_and_their_hub_load_no_data_set(tmp_path):
    address = free_address()
    key = tmp_path / "team.key"
    write_key(key)

    def command(body):
        return [sys.executable, "-c", PROGRAM.format(body), address, key]

    with subprocess.Popen(command(HUB), stdout=subprocess.PIPE) as hub:
        try:
            of_peers = json.loads(subprocess.check_output(command(PEERS), timeout=DEADLINE_S))
            hub.terminate()
            output, _ = hub.communicate(timeout=DEADLINE_S)
        finally:
            hub.kill()

    for loaded in (of_peers, json.loads(output)):
        assert "healmpi.peer.protocol.averaging.streamed" in loaded
        assert [name for name in loaded if name.startswith(OF_THE_BENCHMARK)] == []


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_the_protocol_alone_has_the_values_and_the_order_of_a_run(algorithm):
    table = {"run": {"algorithm": algorithm}}
    run = Config.from_table(table).resolve()
    alone = ProtocolConfig.resolved(table, None)
    assert alone.chosen.kinds == run.chosen.kinds
    assert [*alone.sections] == [title for title in run.sections if title in alone.sections]
    for title, section in alone.sections.items():
        assert table_of(section).items() <= table_of(run.sections[title]).items()


@pytest.mark.parametrize(
    ("name", "reason"), [("batch_size", "a Peer takes only"), ("batch_sise", "unknown key")]
)
def test_a_misspelt_option_is_told_from_one_of_a_run(name, reason):
    with pytest.raises(UsageError, match=reason):
        plan_of({"learner": {name: 8}}, None)
