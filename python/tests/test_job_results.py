"""A job leaves its topic only after its work is done, whatever its transaction does."""

import asyncio
import contextlib
import copy
import multiprocessing
import tempfile
import threading
from concurrent.futures import ProcessPoolExecutor
from datetime import timedelta
from types import SimpleNamespace

import pytest
from members import TIMEOUT

from quorate import Codec, CodecError, DistDict, Queue, aio

FALSE = {"if_revisions": {"k": 1}}
FIX = "check its result and try again, or acknowledge the job yourself"


def refuse_value(value):
    raise CodecError("the value has no encoding") if value == "codec" else OSError("custom")


#: The transactions that fail definitely. Each function returns the arguments of one.
DEFINITE = {
    "false_condition": lambda q, job: {"ack": [job], **FALSE},
    "iterator_of_jobs": lambda q, job: {"ack": iter([job]), **FALSE},
    "codec_error": lambda q, job: {"ack": [job], "set": {"k": "codec"}},
    "error_of_a_custom_codec": lambda q, job: {"ack": [job], "set": {"k": "other"}},
    "empty_key": lambda q, job: {"ack": [job], "delete": [""]},
    "single_key": lambda q, job: {"ack": [job], "delete": "k"},
    "single_job": lambda q, job: {"ack": job},
    "number_beside_the_job": lambda q, job: {"ack": [7, job]},
    "misspelt_argument": lambda q, job: {"ack": [job], "sets": {}},
    "invalid_message": lambda q, job: {"ack": [job], "send": [q.message(object())]},
    "invalid_delay": lambda q, job: {"ack": [job], "send": [q.message(1, delay=timedelta(1))]},
}


@pytest.fixture(params=["threads", "asyncio"])
def run_job(request, model):
    """Runs one job, whose handler makes some calls and ignores all results and exceptions."""
    codec = Codec(refuse_value, bytes)
    stop = threading.Event()

    def run(*calls, count, timeout=TIMEOUT):
        def handle(job):
            stop.set()
            for call in calls:
                with contextlib.suppress(Exception):
                    call(d, q, job)

        async def handle_in_task(job):
            stop.set()
            for call in calls:
                with contextlib.suppress(Exception):
                    await call(d, q, job)

        stop.clear()
        model.heard.clear()
        model.waiting.clear()
        model.add(b"1")
        model.delivery_count = count
        if request.param == "threads":
            d = DistDict(model.endpoint, codec=codec, timeout=timeout)
            q = Queue(model.endpoint, "jobs", timeout=TIMEOUT)
            with d, q:
                q.work(handle, stop=stop)
        else:
            d = aio.DistDict(model.endpoint, codec=codec, timeout=timeout)
            q = aio.Queue(model.endpoint, "jobs", timeout=TIMEOUT)
            asyncio.run(q.work(handle_in_task, stop=stop))

    return run


def transact(**arguments):
    return lambda d, q, job: d.transact(ack=[job], **arguments)


def failure(model):
    """Returns the only report of the job, which must be a failure that names the fix."""
    (nack,) = model.bodies("POST /nack")
    assert FIX in nack["error"] and not model.bodies("POST /ack")
    return nack


@pytest.mark.parametrize("case", DEFINITE)
def test_a_failed_transaction_is_permanent_from_the_fifth_delivery(model, run_job, case):
    for count in 4, 5, 6:
        run_job(lambda d, q, job: d.transact(**DEFINITE[case](q, job)), count=count)
        assert failure(model)["permanent"] == (count >= 5)


@pytest.mark.parametrize("status", [400, 403, 413, 423, 507])
def test_a_refusal_is_permanent_from_the_fifth_delivery(model, run_job, status):
    model.failing["POST /txn"] = status, "long " * 200
    for count in 4, 5:
        run_job(transact(), count=count)
        assert failure(model)["permanent"] == (count >= 5)


@pytest.mark.parametrize("status", [429, 503])
def test_an_outage_is_never_permanent(model, run_job, status):
    model.failing["POST /txn"] = status, "no leader"
    run_job(transact(delete="invalid"), transact(), count=100, timeout=0.1)
    assert not failure(model)["permanent"]


def test_a_later_success_or_an_acknowledgement_finishes_the_job(model, run_job):
    for finish in transact(), lambda d, q, job: q.ack(job):
        run_job(transact(**FALSE), finish, transact(**FALSE), count=5)
        assert not model.running and not model.bodies("POST /nack")


def test_a_transaction_without_the_job_decides_nothing(model, run_job):
    run_job(lambda d, q, job: d.transact(**FALSE), count=5)
    assert model.bodies("POST /ack") and not model.bodies("POST /nack")


def test_a_handler_that_raises_follows_the_policy_of_its_topic(model):
    stop = threading.Event()

    def handle(job):
        stop.set()
        DistDict(q._cluster).transact(ack=[job], **FALSE)
        raise RuntimeError("try again")

    model.add(b"1")
    model.delivery_count = 100
    with Queue(model.endpoint, "jobs", timeout=TIMEOUT) as q:
        q.work(handle, stop=stop)
    (nack,) = model.bodies("POST /nack")
    assert (nack["error"], nack["permanent"]) == ("RuntimeError: try again", False)


def test_a_transaction_that_is_never_awaited_keeps_the_job(model):
    stop = threading.Event()

    async def handle(job):
        stop.set()
        aio.DistDict(model.endpoint).transact(ack=[job]).close()

    model.add(b"1")
    asyncio.run(aio.Queue(model.endpoint, "jobs", timeout=TIMEOUT).work(handle, stop=stop))
    assert "never awaited" in failure(model)["error"]


def test_a_false_condition_ends_in_a_dead_letter(cluster, d, prefix):
    q = Queue(cluster, prefix)
    q.put("pay")

    def handle(job):
        d.transact(set={"k": "paid"}, ack=[job], **FALSE)

    def is_gone_or_dead():
        return all(job.state == "dead" for job in q.peek(all_states=True))

    q.work(handle, backoff=(0, 0), stop=SimpleNamespace(is_set=is_gone_or_dead))
    (job,) = q.peek(state="dead")
    assert (job.message, job.count, job.dead_reason) == ("pay", 5, "permanent_failure")
    assert FIX in job.last_error and "a condition was false" in job.last_error


def in_pool(method):
    def run(function, *arguments):
        with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
            pool.submit(function, *arguments).result()

    return run


def in_fork(function, *arguments):
    """Passes the arguments without pickling them, and ignores the result."""
    child = multiprocessing.get_context("fork").Process(target=function, args=arguments)
    child.start()
    child.join()


def in_deep_copy(function, d, q, job, steps):
    function(d, q, copy.deepcopy(job), steps)


def follow(d, q, job, steps):
    for step in steps:
        if step == "ack":
            q.ack(job)
        else:
            d.transact(ack=[job], **(FALSE if step == "false" else {}))


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("elsewhere", [in_pool("spawn"), in_fork, in_deep_copy])
@pytest.mark.parametrize(
    ("in_copy", "in_handler", "report"),
    [
        ([], [], "ack"),
        (["false"], [], "nack"),
        (["true"], [], None),
        (["false", "ack"], [], None),
        (["false"], ["true"], None),
    ],
)
def test_the_worker_learns_what_a_copy_of_its_job_has_done(
    model, elsewhere, in_copy, in_handler, report, tmp_path, monkeypatch
):
    stop = threading.Event()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))

    def handle(job):
        stop.set()
        elsewhere(follow, d, q, job, in_copy)
        follow(d, q, job, in_handler)
        model.heard.clear()

    model.add(b"1")
    with DistDict(model.endpoint) as d, Queue(model.endpoint, "jobs", timeout=TIMEOUT) as q:
        q.work(handle, stop=stop)

    assert [route for route, _ in model.heard] == ([f"POST /{report}"] if report else [])
    assert report != "nack" or "a condition was false" in failure(model)["error"]
    assert not list(tmp_path.glob("quorate-job-*"))


def test_a_copy_that_cannot_reach_its_worker_refuses_to_transact(model, tmp_path, monkeypatch):
    stop = threading.Event()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))

    def handle(job):
        stop.set()
        d.transact(ack=[copy.deepcopy(job)])

    model.add(b"1", b"2")
    with DistDict(model.endpoint) as d, Queue(model.endpoint, "jobs", timeout=TIMEOUT) as q:
        q.work(handle, stop=stop)
        assert "could not learn" in model.bodies("POST /nack")[0]["error"]
        assert not model.bodies("POST /txn")

        # No worker decides the fate of this job.
        assert d.transact(ack=[copy.deepcopy(q.take(ack_within=60))])
