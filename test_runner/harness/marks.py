"""Selects the cases of a parametrized test that CI runs."""

from typing import Any

import pytest


def first_in_ci(first: object, *others: object, mark: pytest.MarkDecorator = pytest.mark.slow) -> list[Any]:
    """The values of one parameter. All but the first are variations, which `make qualify` runs."""
    return [first, *(pytest.param(other, marks=mark) for other in others)]
