"""Keeps a deputy's name and command line equal to its body's, after an exec or a rename."""

from __future__ import annotations

from migrated.resources.interface.resource import Resource
from migrated.resources.names.guest_side import GuestNames
from migrated.resources.names.home_side import HomeNames

NAMES = Resource("names", home=HomeNames, guest=GuestNames)
