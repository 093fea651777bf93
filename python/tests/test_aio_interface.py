"""The classes for asyncio offer the calls of the blocking ones, and each has its own help."""

import inspect
from annotationlib import Format

import pytest

import quorate
from quorate import aio

#: The public names that only one of the two classes has.
DIFFERENCES = {
    "Cluster": {"call", "timeout"},
    # Methods replace the operators, and the listings need no second form.
    "DistDict": {"contains", "delete", "iterate", "pairs"},
    "Election": {"close"},
    # The blocking class sets `id` and `ttl` in its constructor.
    "Lease": {"close", "id", "ttl"},
    "Lock": {"close"},
}
#: The classes that only a dictionary creates.
RETURNED = {"Mirror", "Registration", "Watch"}


def public_names(kind):
    return {name for name in dir(kind) if not name.startswith("_")}


def parameters(function):
    signature = inspect.signature(function, annotation_format=Format.STRING)
    return [(each.name, each.kind, each.default) for each in signature.parameters.values()]


@pytest.mark.parametrize("name", aio.__all__)
def test_each_method_has_the_parameters_of_the_blocking_one(name):
    ours, theirs = getattr(aio, name), getattr(quorate, name)
    assert public_names(ours) ^ public_names(theirs) == DIFFERENCES.get(name, set())

    for method in public_names(ours) & public_names(theirs):
        if not isinstance(getattr(ours, method), property):
            assert parameters(getattr(ours, method)) == parameters(getattr(theirs, method)), method

    if name not in RETURNED:
        # Only `d[key]` uses this parameter.
        expected = [each for each in parameters(theirs) if each[0] != "missing"]
        assert parameters(ours) == expected


@pytest.mark.parametrize("name", aio.__all__)
def test_each_method_has_a_docstring_in_its_source(name):
    """An editor does not run the code, so it would miss a docstring that is assigned later."""
    kind = getattr(aio, name)
    for method in public_names(kind):
        member = getattr(kind, method)
        function = inspect.unwrap(member.fget if isinstance(member, property) else member)
        assert function.__doc__, method
        assert function.__doc__.splitlines()[0] in inspect.getsource(function), method
