"""HEAL: clients train, hubs average. FedAvg and Gaia are special cases."""
