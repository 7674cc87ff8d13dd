"""The checks that stop an incompatible build of Quorate before it joins a cluster or changes a data directory."""
