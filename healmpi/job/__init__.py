"""This process among the ranks of its job: how it joins them, agrees with them, speaks and ends."""
