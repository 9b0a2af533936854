"""Tests of the model's rules. They need neither root nor shimai."""

import unittest

from commands import Outcome
from images import Image
from model import Backup, Instant, Model, Volume
from rounds import outcome_of


def image(letters: str) -> Image:
    return tuple(letter.encode() for letter in letters)


class InstantTest(unittest.TestCase):
    def test_only_one_batch_of_its_window_may_be_in_part(self) -> None:
        history = [image(letters) for letters in ("aaa", "bba", "bcc", "ddd")]
        for letters, is_admitted in ("aaa", False), ("bba", True), ("bbc", True), ("acc", False), ("dcc", False), ("bb", False):
            self.assertEqual(Instant(history, 1, 2).admits(image(letters)), is_admitted, letters)

    def test_every_part_must_have_the_contents_of_the_first(self) -> None:
        instant = Instant([image("aa"), image("bb")])
        self.assertEqual([instant.admits(image(letters)) for letters in ("ab", "bb", "ab")], [True, False, True])


class ExpiryTest(unittest.TestCase):
    def test_backup_expires_only_behind_enough_newer_ones_of_its_volume(self) -> None:
        model = Model()
        own = Volume(["own"], [], keep=2)
        other = Volume(["other"], [], keep=1)
        model.add(own)
        model.add(other)

        def backup(owner: Volume, written_at: int) -> Backup:
            return Backup(owner, image("a"), (0, 0), [(0, written_at)])

        remaining = [backup(own, 1), backup(own, 3), backup(other, 4)]
        self.assertFalse(model.may_expire(backup(own, 2), remaining))
        self.assertTrue(model.may_expire(backup(own, 2), [*remaining, backup(own, 5)]))


class OutcomeTest(unittest.TestCase):
    def test_only_a_refusal_is_known_to_have_no_effect(self) -> None:
        for code, reply, expected in [
            (0, "{}", Outcome.OK),
            (1, '{"error": {"kind": "busy", "message": ""}}', Outcome.REFUSED),
            (1, '{"error": {"kind": "unavailable", "message": ""}}', Outcome.UNKNOWN),
            (-9, "", Outcome.UNKNOWN),
        ]:
            self.assertEqual(outcome_of(code, reply, "")[0], expected, reply)
