"""Programs that call algorithms presets keep working."""

from healmpi.config.catalogue import ALGORITHMS, RULES, Algorithm


def test_the_earlier_names_are_todays_objects():
    from healmpi import catalogue, config

    assert catalogue.PRESETS is config.PRESETS is ALGORITHMS
    assert catalogue.Preset is Algorithm and catalogue.RULES is RULES
