"""The simulated releases of Quorate that the `version` fault installs."""

CURRENT_RELEASE = 1
NEXT_RELEASE = 2
