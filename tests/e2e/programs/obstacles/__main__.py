"""Gets into the state that its argument names, makes a call that needs home, and prints what it then sees.

It begins when it has read a line.  Its output is the same wherever it has begun.  Each state is a function of one of
the modules here.  What must be done before the move, a module does when it is imported.
"""

import sys

import descriptors
import fifos
import files
import locks
import memory
import processes
import sockets
import unreachable
from job_steps import say

MODULES = descriptors, fifos, files, locks, memory, processes, sockets, unreachable
(state,) = {vars(module)[sys.argv[1]] for module in MODULES if sys.argv[1] in vars(module)}
say("ready")
sys.stdin.readline()
state()
