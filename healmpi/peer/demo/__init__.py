"""`healmpi demo`: four peers train on one machine, are killed, and return."""
