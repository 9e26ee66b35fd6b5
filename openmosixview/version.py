"""The version of the view, shown in its about box."""

VERSION = "0.2.0"
