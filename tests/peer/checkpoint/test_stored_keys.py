"""Stored key files and revocations keep working. Their team exists only in this test."""

import shutil

import pytest
from support.launch import SUPPORT
from support.peer.invited_teams import InvitedTeam

from healmpi import UsageError


def test_a_stored_team_invites_trains_and_keeps_its_revoked_member_out(tmp_path):
    with InvitedTeam(tmp_path) as team:
        shutil.copytree(SUPPORT / "member_keys/format-1", tmp_path, dirs_exist_ok=True)
        for key in tmp_path.glob("*.key"):
            key.chmod(0o600)
        team.add(0, checkpoint=tmp_path / "state")  # only this folder tells ada of the revocation
        with pytest.raises(UsageError, match="revoked the key of ben"):
            team.ask(0, team.key_of("ben"))
        team.add(2, through=[0])
        team.until_mixed()
        assert sorted(team.names_seen_by(0)) == ["ada", "cleo"]
