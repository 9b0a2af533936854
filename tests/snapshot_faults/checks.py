"""What a run checks, and the error with which it ends if the product is wrong."""

import enum


class Check(enum.Enum):
    HANG = "every command returns"
    DIED = "no program panics, and no daemon exits by itself"
    STUCK = "the health becomes OK by itself, or by the commands that it advises"
    DATA = "every copy, snapshot, backup and mount has the bytes of the model"
    ALONE = "a healthy cluster has each snapshot on two nodes"
    DAMAGE = "no snapshot is healed or reported missing, unless the run has damaged a file"
    LEAK = "each pool has one file for each listed copy and part"


class Finding(Exception):
    def __init__(self, check: Check, what: str) -> None:
        super().__init__(f"{check.name}: {what}")
