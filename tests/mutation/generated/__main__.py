"""Entry point of `make mutate-raft`."""

from tests.mutation.generated.cli import main
from tests.mutation.generated.operators import mutate

if __name__ == "__main__":
    main(obj=mutate)
