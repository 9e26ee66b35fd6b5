"""The kinds of resource that a process can hold, one folder each, behind the interface in interface/."""
