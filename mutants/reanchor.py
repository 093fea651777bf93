#!/usr/bin/env python3
"""Ports the patches that no longer apply after code was renamed or moved within its crate.

Usage, from the repository root: mutants/reanchor.py REV

REV is a commit to which the patches apply. The script applies each patch there, finds the changed
tokens in the work tree, repeats the change with the new names, and writes the new diff.
Review the result, then run `cargo xtask mutants`.
"""
import re
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from difflib import SequenceMatcher, unified_diff
from functools import cache
from pathlib import Path

TOKEN = re.compile(r'''//[^\n]*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'|\w+|\S''', re.S)
CONTEXT = 70  # The number of tokens on each side that locate a change.


def run(*command, **options):
    return subprocess.run(command, capture_output=True, text=True, check=True, **options).stdout


@cache
def tokenize(text):
    """Returns the code tokens and their spans. All strings compare as equal."""
    found = [m for m in TOKEN.finditer(text) if not m[0].startswith("//")]
    return ['"' if m[0][0] == '"' else m[0] for m in found], [m.span() for m in found]


@cache
def index(crate):
    """Maps each sequence of four tokens to its occurrences in the crate."""
    found = defaultdict(list)
    for path in sorted(Path("crates", crate, "src").rglob("*.rs")):
        tokens, _ = tokenize(path.read_text())
        for at in range(len(tokens)):
            found[tuple(tokens[at : at + 4])].append((path, at))
    return found


def align(crate, old, start, end):
    """Returns the file that now has `old[start:end]`, and a map from old to new positions."""
    low, high = max(0, start - CONTEXT), min(len(old), end + CONTEXT)
    votes = Counter()
    for at in range(low, high):
        hits = index(crate).get(tuple(old[at : at + 4]), [])
        for path, new_at in hits:
            votes[path, new_at - at] += 1 / len(hits) ** 0.5 / (10 + max(start - at, at - end, 0))
    if not votes:
        raise LookupError("the code was deleted")
    path, shift = votes.most_common(1)[0][0]
    new, offset = tokenize(path.read_text())[0], max(0, low + shift - 10)
    matcher = SequenceMatcher(None, old[low:high], new[offset : high + shift + 10], autojunk=False)
    return path, {
        low + a + step: offset + b + step
        for _, a, a_end, b, b_end in matcher.get_opcodes()
        if a_end - a == b_end - b
        for step in range(a_end - a)
    }


def port(crate, before, start, end, added):
    """Translates the replacement of `before[start:end]` by `added` into an edit of the work tree."""
    old, old_spans = tokenize(before)
    first, last = (sum(span[0] < bound for span in old_spans) for bound in (start, end))
    path, moved = align(crate, old, first, last)
    text = path.read_text()
    new, spans = tokenize(text)
    names = {}
    for at in sorted(moved, key=lambda at: -max(first - at, at - last + 1, 0)):
        if old[at].isidentifier() and new[moved[at]].isidentifier():
            names[old[at - 1] == ".", old[at]] = new[moved[at]]
    added = TOKEN.sub(lambda m: names.get((added[: m.start()][-1:] == ".", m[0]), m[0]), added)
    if first == last:
        if moved[first] != moved[first - 1] + 1:
            raise LookupError("the code around an insertion changed")
        at = spans[moved[first - 1]][1]
        return path, (at, at, "\n" + added.rstrip())
    left, right = moved[first], moved[last - 1]
    if abs((right - left) - (last - 1 - first)) > 3:
        raise LookupError("the replaced code changed")
    begin = spans[left][0] if added.strip() else len(text[: spans[left][0]].rstrip(" ")) - 1
    return path, (begin, spans[right][1], added.strip())


def reanchor(patch, revision):
    """Returns the text of `patch` for the work tree."""
    edits = defaultdict(list)
    for name in re.findall(r"^\+\+\+ b/(.*)", patch, re.M):
        before = run("git", "show", f"{revision}:{name}")
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, name).parent.mkdir(parents=True)
            Path(folder, name).write_text(before)
            run("git", "apply", f"--include={name}", "-", input=patch, cwd=folder)
            after = Path(folder, name).read_text().splitlines(True)
        lines = before.splitlines(True)
        for tag, a, a_end, b, b_end in SequenceMatcher(None, lines, after, False).get_opcodes():
            if tag != "equal":
                start, end = (len("".join(lines[:bound])) for bound in (a, a_end))
                added = "".join(line for line in after[b:b_end] if line.strip()[:2] != "//")
                path, edit = port(name.split("/")[1], before, start, end, added)
                edits[path].append(edit)
    result = re.split(r"^(?:diff --git|---) ", patch, flags=re.M)[0]
    for path, changes in edits.items():
        original = text = path.read_text()
        for start, end, added in sorted(changes, reverse=True):
            text = text[:start] + added + text[end:]
        text = run("rustfmt", "--edition", "2024", input=text)
        sides = original.splitlines(True), text.splitlines(True)
        result += "".join(unified_diff(*sides, f"a/{path}", f"b/{path}"))
    return result


def main(revision):
    status = 0
    for path in sorted(Path("mutants").glob("*.patch")):
        if subprocess.run(["git", "apply", "--check", path], capture_output=True).returncode:
            try:
                path.write_text(reanchor(path.read_text(), revision))
            except (LookupError, subprocess.CalledProcessError) as error:
                print(f"{path}: cannot be ported ({error!r}); edit it by hand")
                status = 1
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]) if len(sys.argv) == 2 else __doc__)
