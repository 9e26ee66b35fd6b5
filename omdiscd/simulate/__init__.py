"""The membership simulator of `omsim`: the real `Discovery` cores of many nodes on a virtual clock."""
