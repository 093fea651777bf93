"""The decisions of a worker keep their invariants in any order of events."""

import itertools
import random
from functools import partial
from types import SimpleNamespace

import pytest

from quorate._queue.slots import Ack, Confirm, Phase, Release, Slots, Take, Taken


class Run:
    """A worker whose requests and jobs end in a random order."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.concurrency = self.random.randint(1, 5)
        self.slots = Slots(self.concurrency, until_empty=self.random.random() < 0.2)
        self.numbers = itertools.count()
        #: The steps that have begun, and the jobs that are running, each with its end.
        self.pending = []
        #: The numbers of the jobs that the cluster has delivered, and that have not ended.
        self.delivered = set()
        self.begun = set()
        self.unconfirmed = set()

    def advance(self):
        while self.slots.has_step():
            self.start(self.slots.next_step())

        kinds = [type(step) for step, _ in self.pending]
        takes = sum(isinstance(step, Ack) and step.take_size > 0 for step, _ in self.pending)
        assert kinds.count(Ack) <= 1 and takes + kinds.count(Take) + kinds.count(Confirm) <= 1
        assert len(self.delivered) <= self.concurrency
        assert bool(self.pending) != self.slots.has_ended(), "the worker is stuck, or has left work"

        if self.pending:
            _, end = self.pending.pop(self.random.randrange(len(self.pending)))
            end()

    def start(self, step):
        ends = {Take: self.take, Ack: self.ack, Confirm: self.confirm, Release: self.release}
        self.pending.append((step, partial(ends[type(step)], step)))
        if isinstance(step, Take) or (isinstance(step, Ack) and step.take_size):
            assert self.slots.phase is Phase.RUNNING

    def deliver(self, size):
        jobs = [
            SimpleNamespace(number=number, _must_run_exclusively=self.random.random() < 0.1)
            for number in itertools.islice(self.numbers, self.random.randint(0, size))
        ]
        is_late = self.random.random() < 0.2
        self.delivered |= numbers(jobs)
        self.unconfirmed |= numbers(job for job in jobs if is_late or job._must_run_exclusively)
        return Taken(jobs, is_answered=True, is_late=is_late)

    def take(self, step):
        self.begin(self.slots.on_taken(self.deliver(step.size)))

    def ack(self, step):
        self.remove(step.jobs)
        self.begin(self.slots.on_acknowledged(step, self.deliver(step.take_size)))

    def confirm(self, step):
        lost = [job for job in step.jobs if self.random.random() < 0.3]
        self.remove(lost)
        self.unconfirmed -= numbers(step.jobs)
        self.begin(self.slots.on_confirmed(step, lost))

    def release(self, step):
        assert not numbers(step.jobs) & self.begun
        self.remove(step.jobs)
        self.slots.free(step.jobs)

    def begin(self, jobs):
        for job in jobs:
            assert self.slots.phase is Phase.RUNNING
            assert job.number in self.delivered - self.begun - self.unconfirmed
            running = [other for other, _ in self.pending if isinstance(other, SimpleNamespace)]
            assert not any(other._must_run_exclusively for other in running)
            assert not (job._must_run_exclusively and self.begun & self.delivered)

            self.begun.add(job.number)
            self.pending.append((job, partial(self.finish, job)))

    def finish(self, job):
        if self.random.random() < 0.7:
            self.slots.on_succeeded(job)
        else:
            self.remove([job])
            self.slots.free([job])

    def remove(self, jobs):
        assert numbers(jobs) <= self.delivered, "a job has ended twice"
        self.delivered -= numbers(jobs)


def numbers(jobs):
    return {job.number for job in jobs}


@pytest.mark.parametrize("stop", [Slots.drain, Slots.interrupt])
def test_each_job_ends_once_in_any_order_of_events(stop):
    for seed in range(300):
        run = Run(seed)
        for _ in range(run.random.randrange(100)):
            run.advance()

        stop(run.slots)
        while not run.slots.has_ended():
            run.advance()
        assert not run.delivered and not run.pending, seed
