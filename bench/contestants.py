"""The contestants, and their builds."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parent / "target/bench")).resolve()


@dataclass(frozen=True)
class Contestant:
    name: str
    is_go: bool = False
    # The requests that a follower accepts.
    follower_verbs: tuple[str, ...] = ()
    # False for the floor, which has no state, snapshots or elections.
    is_raft: bool = True

    @property
    def folder(self) -> Path:
        return HERE / "go" / self.name if self.is_go else HERE / self.name

    @property
    def program(self) -> Path:
        return TARGET / "release" / f"bench-{self.name}"

    def build(self) -> None:
        if self.is_go:
            command = ["go", "build", "-o", str(self.program)]
        else:
            command = ["cargo", "build", "--release", "--target-dir", str(TARGET)]
        subprocess.run(command, cwd=self.folder, check=True)


QUORATE = Contestant("quorate", follower_verbs=("write", "read"))
PEERS = [
    Contestant("openraft", follower_verbs=("read",)),
    Contestant("dragonboat", is_go=True, follower_verbs=("write", "read")),
    Contestant("hashicorp", is_go=True),
]
FLOOR = Contestant("floor", is_raft=False)
CONTESTANTS = {contestant.name: contestant for contestant in [QUORATE, *PEERS, FLOOR]}
