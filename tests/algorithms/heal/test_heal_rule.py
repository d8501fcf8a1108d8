"""The class that joins client and hub: its two names, and classes that are derived from it."""

import gc
import weakref

import pytest
from support.algorithms.heal_node import ME, rule

from healmpi.algorithms.heal.client import Client
from healmpi.algorithms.heal.hub import Hub
from healmpi.algorithms.heal.rule import Heal
from healmpi.config.configuration import Config
from healmpi.node import Trained


def test_the_rule_can_be_named_heal_and_is_stored_as_central():
    given = ["run.algorithm=custom", "topology.name=star"]
    heal, central = (
        Config.load(None, [*given, f"rule.name={name}"]).resolve() for name in ("heal", "central")
    )
    assert heal.chosen.rule is Heal and heal.rule.name == "heal"
    assert '"name":"central"' in heal.to_json()
    assert heal.to_toml() == central.to_toml()


@pytest.mark.parametrize("options", [{}, {"control_variates": True}, {"outer": "nesterov"}])
def test_the_model_of_a_replaced_node_is_freed_without_the_garbage_collector(options):
    heal = rule(ME, **options)
    model = weakref.ref(heal.model)
    gc.disable()
    try:
        del heal
        assert model() is None
    finally:
        gc.enable()


def test_client_and_hub_wait_as_long_as_a_derived_class_says():
    class PatientHub(Hub):
        def collecting_time(self):
            return super().collecting_time() + 40

    class PatientClient(Client):
        def answer_time(self, tick):
            return 99

    class Patient(Heal):
        hub_class = PatientHub
        client_class = PatientClient

    hub, client = rule(ME, kind=Patient), rule(7, kind=Patient)
    hub.begin(0, 1)
    client.begin(0, 1)
    client.trained(Trained(0, client.model))
    assert (hub.wake, client.wake) == (41, 99)
