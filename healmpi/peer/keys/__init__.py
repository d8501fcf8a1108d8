"""A key for each member of a team (docs/security.md). No server takes part.

certificates.py   what the team's owner signs: who is a member, and who no longer
key_file.py       the files of `healmpi team`
owner.py          creates a team, invites and revokes
keyring.py        what one running member knows, and whom it accepts
handshake.py      how both ends of a connection prove who they are
links.py          carries messages over such connections
"""
