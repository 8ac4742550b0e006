"""Draws the steps of a seed. Pure, so that a test can show what the fixed seeds cover."""

import random
from dataclasses import dataclass

from tests.support.faults.drives import FILE_SYSTEMS

FAULTS = ("pull", "fail", "hang")
REMEDIES = ("swap", "put_back", "retire")
STEPS = (*FAULTS, *REMEDIES, "swap_wrong", "swap_back", "fill", "add", "kill", "back_up", "restore")
DRIVE_COUNTS = (1, 3, 4, 5, 6)
RESTORED_DRIVES = 4
STEP_COUNT = 8


@dataclass
class Situation:
    """What decides whether a step is possible."""

    drives: int
    fault: str = ""
    has_backup: bool = False
    has_replaced_drive: bool = False

    def allows(self, step):
        # A process that waits for a hung drive cannot exit, as on a real machine.
        can_restart = self.fault != "hang"
        return {
            **dict.fromkeys(FAULTS, self.drives >= 3 and not self.fault),
            **dict.fromkeys(("swap", "put_back", "swap_wrong"), bool(self.fault)),
            "swap_back": self.has_replaced_drive and not self.fault,
            "retire": self.drives > 3,
            "fill": not self.fault,
            "add": self.drives < max(DRIVE_COUNTS) and can_restart,
            "kill": can_restart,
            "back_up": True,
            "restore": self.has_backup,
        }[step]

    def take(self, step):
        if step not in STEPS or not self.allows(step):
            possible = ", ".join(filter(self.allows, STEPS))
            raise ValueError(f"{step!r} is not possible at that point, only {possible}")
        if step in FAULTS:
            self.fault = step
        elif step in (*REMEDIES, "restore"):
            self.fault = ""
        if step in ("swap", "swap_back", "retire", "restore"):
            self.has_replaced_drive = step == "swap"
        self.has_backup |= step == "back_up"
        counts = {
            "add": max(self.drives + 1, 3),
            "retire": self.drives - 1,
            "restore": RESTORED_DRIVES,
        }
        self.drives = counts.get(step, self.drives)


@dataclass(frozen=True)
class Plan:
    file_system: str
    drives: int
    steps: tuple[str, ...]


def draw(seed, *, file_system=None, drives=None, steps=(), count=STEP_COUNT):
    """Draw whatever is not given. Raises ValueError for steps in an impossible order."""
    chance = random.Random(seed)
    drawn_system, drawn_drives = chance.choice(list(FILE_SYSTEMS)), chance.choice(DRIVE_COUNTS)
    situation, taken = Situation(drives or drawn_drives), []
    for given in steps or [None] * count:
        possible = list(filter(situation.allows, STEPS))
        weights = [1 if step in taken else 4 for step in possible]
        taken.append(chance.choices(possible, weights)[0] if given is None else given)
        situation.take(taken[-1])
    return Plan(file_system or drawn_system, drives or drawn_drives, tuple(taken))
