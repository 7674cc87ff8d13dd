"""Follow the deployment guides under real systemd and Docker. Only `make test-supervisors` collects these tests."""
