"""Covers ``inspect``, which is needed to give the hook's replacements their signatures."""

from ..patching import sign

patch = sign
