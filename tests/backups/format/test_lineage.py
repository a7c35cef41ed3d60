"""The comparison of a snapshot with the samples of earlier backups."""

from dualmode.backups.format.lineage import Lineage
from dualmode.backups.format.names import Sample
from tests.harness.steps import count_steps


def test_a_compacted_sample_costs_the_same_however_many_others_were_found():
    def steps(found_count):
        found = frozenset(Sample(revision, 0, 7) for revision in range(10, 10 + found_count))
        lineage = Lineage(1000, 1000, 0, (), found)
        assert lineage.contradicts(Sample(10, 0, 8))
        assert not lineage.contradicts(Sample(10, 1, 8))
        return count_steps(lambda: lineage.contradicts(Sample(5, 0, 7)))

    assert steps(100) == steps(10)
