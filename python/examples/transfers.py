"""Moves money between keys, exactly once for each job. Usage: transfers.py ENDPOINT..."""

import os
import sys
from typing import Any

from quorate import Cluster, Delivery, DistDict, Queue

cluster = Cluster(sys.argv[1:] or None)
accounts = DistDict(cluster, codec="json")


def transfer(job: Delivery[Any]) -> None:
    """Runs a job such as {"id": "7", "from": "ann", "to": "bob", "amount": 5}."""
    source, target, amount = job.message["from"], job.message["to"], job.message["amount"]
    while True:
        entries = {key: accounts.entry(key) for key in (source, target)}
        revisions = {key: entry.revision if entry else None for key, entry in entries.items()}
        balances = {key: entry.value if entry else 0 for key, entry in entries.items()}
        balances[source] -= amount
        balances[target] += amount

        # The balances change together with the acknowledgement, so the job cannot apply twice.
        # If another worker has changed an account meanwhile, nothing happens, and the loop repeats.
        if accounts.transact(if_revisions=revisions, set=balances, ack=[job]) is not None:
            return


ack_within = float(os.environ.get("TRANSFERS_ACK_WITHIN", "5"))
Queue(cluster, "transfers").work(transfer, ack_within=ack_within)
