"""Writes a report for each job of the scheduler: the web servers that are running."""

from quorate import Delivery, DistDict, Queue

servers = DistDict(prefix="servers/")
results = DistDict(prefix="reports/", codec="json")
reports: Queue[int] = Queue("reports")


def write_report(job: Delivery[int]) -> None:
    # The report is stored together with the acknowledgement, so no job is applied twice.
    results.transact(set={str(job.message): list(servers)}, ack=[job], ttl=24 * 3600)


if __name__ == "__main__":
    reports.work(write_report, concurrency=4, ack_within=5)
