"""The inline and manual test modes, in which a simulated peer runs the handlers on the thread that submits them.

`selection` chooses the mode of each test, and the two `*_hooks` modules connect it to the test runners. The other
modules adapt the simulated cluster, and are imported only when a test uses it.
"""
