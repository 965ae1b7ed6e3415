"""The order of the tour."""


def pytest_collection_modifyitems(items):
    """Starts the demo first: it lasts as long as the other workers need for all the rest."""
    items.sort(key=lambda item: item.name != "test_the_demo_is_green_and_its_evidence_says_why")
