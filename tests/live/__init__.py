"""Tests against real peer processes on loopback. Each cluster takes a second or two to start."""
