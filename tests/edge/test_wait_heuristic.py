"""How often something is waited for that does not come."""

from dualmode.edge.polling import WaitHeuristic


def waits(heuristic: WaitHeuristic, chances: int) -> list[int]:
    """At which of so many chances there was a wait, all of them in vain."""
    taken = []
    for chance in range(chances):
        if heuristic.allows():
            taken.append(chance)
            heuristic.note(has_come=False)
    return taken


def test_vain_waits_become_rare_but_do_not_end() -> None:
    assert waits(WaitHeuristic(limit=8), 50) == [0, 2, 5, 10, 19, 28, 37, 46]


def test_one_that_was_worth_it_makes_good_for_all() -> None:
    heuristic = WaitHeuristic(limit=8)
    waits(heuristic, 20)
    while not heuristic.allows():
        pass
    heuristic.note(has_come=True)
    assert waits(heuristic, 6) == [0, 2, 5]
