"""Sends one job for each period. Any number of hosts may run this program."""

import math
import os
import time

from quorate import Delivery, DistDict, Queue

PERIOD = int(os.environ.get("REPORT_PERIOD", "60"))

schedule = DistDict(prefix="schedule/", codec="json")
ticks: Queue[int] = Queue("ticks")
reports: Queue[int] = Queue("reports")


def seconds_until(due: int) -> float:
    return max(0.0, due - time.time())


def start() -> None:
    """Sends the next tick. If another host has sent it too, only one of them counts."""
    due = schedule.setdefault("report", math.ceil(time.time() / PERIOD) * PERIOD)
    ticks.put(due, delay=seconds_until(due))


def on_tick(tick: Delivery[int]) -> None:
    """Advances the schedule, and sends the job and the next tick, all in one step."""
    due = tick.message
    following = due + PERIOD

    revision = schedule.transact(
        if_values={"report": due},
        set={"report": following},
        send=[reports.message(due), ticks.message(following, delay=seconds_until(following))],
        ack=[tick],
    )
    if revision is None:
        # Either a copy of this tick has advanced the schedule, or somebody has deleted its key.
        if "report" not in schedule:
            start()
        ticks.ack(tick)


if __name__ == "__main__":
    start()
    ticks.work(on_tick, ack_within=5, backoff=(1, 5))
