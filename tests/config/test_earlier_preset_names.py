"""Programs that use the earlier Python names of presets and algorithms keep working."""

import argparse

from healmpi.config.catalogue import ALGORITHMS, RULES, Algorithm


def test_the_earlier_names_are_todays_objects():
    from healmpi import catalogue, config

    assert catalogue.PRESETS is config.PRESETS is ALGORITHMS
    assert catalogue.Preset is Algorithm and catalogue.RULES is RULES


def test_a_program_can_add_the_option_preset_to_its_parser():
    from healmpi.launch.job_scripts import EXPERIMENTS, add_preset

    add_preset(parser := argparse.ArgumentParser())
    assert parser.parse_args(["--preset", *EXPERIMENTS]).preset.endswith("jobs/main.toml")
