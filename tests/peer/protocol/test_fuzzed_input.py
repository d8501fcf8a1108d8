"""What a peer decodes may be anything. The soak of peers tries further seeds."""

import random

import pytest
from support.peer.protocol import peer_fuzz


def test_damaged_envelopes_are_rejected_or_can_be_encoded_again():
    peer_fuzz.envelopes(random.Random(0), 3000)


def test_odd_pieces_give_no_wrong_message_and_hold_up_no_other():
    peer_fuzz.pieces(random.Random(0), 3000)


def test_damaged_progress_tables_are_rejected_or_can_be_merged_and_shown():
    peer_fuzz.progress_tables(random.Random(0), 3000)


def test_damaged_schemas_are_rejected_or_within_the_limit_of_a_hub():
    peer_fuzz.schema(random.Random(0), 1000)


@pytest.mark.parametrize(
    "name", ["key_files", "team_files", "revocation_files", "notes", "access_logs"]
)
def test_damaged_files_and_notes_of_members_are_rejected_or_prove_nothing_new(name):
    getattr(peer_fuzz, name)(random.Random(0))


def test_damaged_ends_of_stages_are_rejected_or_can_be_used():
    peer_fuzz.ends(random.Random(0))


def test_odd_pieces_of_a_result_do_not_hold_up_a_peer_for_good():
    peer_fuzz.results_for_peers(random.Random(0))


def test_odd_pieces_of_a_result_give_a_hub_no_wrong_one():
    peer_fuzz.results_for_hubs(random.Random(0))


@pytest.mark.parametrize("seed", range(15))
def test_members_outlive_well_formed_envelopes_with_odd_contents(seed):
    peer_fuzz.contents(random.Random(seed))
