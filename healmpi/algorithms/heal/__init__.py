"""HEAL: clients train, and hubs average. FedAvg and Gaia are its special cases.

    rule.py             `Heal`, which makes a node a client or a hub in each round
    client.py, hub.py   the round of each; roles.py has what they share
    drawn_rounds.py     both, where a server draws its clients; takeover.py finds it the model
    eager_client.py     both, where rounds overlap; global_models.py has what they share
    eager_hub.py
    settings.py         the options

The parts that client and hub are given:

    hub_averaging.py    how hubs average with each other: agreement.py or exchange.py
    variant.py          what is trained and sent: as published, scaffold.py or outer_step.py
    weights.py          what a custom `Heal.client_weight` needs
    recording.py        notes for the audit and the ledger
"""
