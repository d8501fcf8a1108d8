"""`healmpi launch`: runs a user's script as a peer (docs/launch.md).

team_file.py    the file with a team's key and addresses, which users copy to each machine
machine.py      founds a team or reads its file, and chooses the settings of this machine's peers
command_file.py the file that says to which command a checkpoint folder belongs
addresses.py    this machine's addresses, and whether a peer can listen there
supervisor.py   starts the scripts, passes on signals, and restarts after a crash
settings.py     what the launcher and a script's Peer tell each other
rendezvous.py   where that Peer finds its team, and whether it listens or only dials out
hook/           is first in the script's PYTHONPATH, and gives its trainers a callback
callbacks.py    that callback, and the trainings that are refused
"""
