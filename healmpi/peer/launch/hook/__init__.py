"""The folder with the sitecustomize.py of `healmpi launch`. Any other file would hide a user's."""
