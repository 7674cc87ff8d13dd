"""Entry point of `python -m tests.mutation`."""

from tests.mutation.cli import main

if __name__ == "__main__":
    main()
