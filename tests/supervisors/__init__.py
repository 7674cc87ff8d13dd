"""Follow the deployment guides under systemd, Docker and Kubernetes. Only `make test-supervisors` collects them."""
