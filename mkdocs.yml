site_name: Quorate
site_description: Durable workflows and background tasks for Python with no broker, database or central coordinator
site_dir: build/site
strict: true
hooks: [docs/hooks.py]
extra_css: [extra.css]
exclude_docs: |
  hooks.py
  __pycache__

theme:
  name: material
  font: false
  features: [content.code.copy, navigation.footer, navigation.indexes, navigation.sections, navigation.tabs]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          options:
            docstring_section_style: list
            extensions: [docs/hooks.py:BlockingMethods]
            filters: ["!^_"]
            heading_level: 3
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

markdown_extensions:
  - admonition
  - attr_list
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true

nav:
  - Home: index.md
  - Get started:
      - Replace Celery in Django, Flask or FastAPI:
          - guide/django.md
          - guide/flask.md
          - guide/fastapi.md
          - celery.md
          - operations/one-machine.md
      - Write a durable workflow:
          - tutorial/quickstart.md
          - tutorial/workflow.md
      - Run three peers in production:
          - operations/deployment.md
  - How-to guides:
      - guide/index.md
      - Essentials:
          - guide/client.md
          - guide/retries.md
          - guide/schedules.md
          - guide/workers.md
      - Workflows:
          - guide/workflows.md
          - guide/workflow-errors.md
          - guide/workflow-deploys.md
          - guide/workflow-messages.md
          - guide/workflow-limits.md
          - guide/workflow-patterns.md
      - More about tasks:
          - guide/types.md
          - guide/large-values.md
          - guide/timeouts.md
          - guide/unique-tasks.md
          - guide/priorities.md
          - guide/placement.md
          - guide/atomic-effects.md
      - Integrations:
          - guide/sqlalchemy.md
          - guide/transactions.md
          - guide/hooks.md
          - guide/logging.md
          - huey-and-rq.md
      - Coordination:
          - guide/locks.md
          - guide/fencing.md
          - guide/standby.md
      - Administration:
          - guide/troubleshooting.md
          - guide/bulk-actions.md
          - guide/deploys.md
          - guide/access-control.md
          - guide/members.md
      - Testing:
          - guide/testing.md
          - tutorial/testing.md
  - Concepts:
      - concepts/guarantees.md
      - concepts/limitations.md
      - concepts/security.md
      - concepts/architecture.md
      - concepts/raft.md
      - concepts/simulation.md
      - concepts/glossary.md
  - Operations:
      - operations/index.md
      - operations/offline.md
      - operations/dashboard.md
      - operations/monitoring.md
      - operations/capacity.md
      - operations/worker-deployments.md
      - operations/growing.md
      - operations/joining.md
      - operations/replacement.md
      - operations/drain.md
      - operations/rolling.md
      - operations/upgrades.md
      - operations/leadership.md
      - operations/clocks.md
      - operations/snapshots.md
      - operations/erasure.md
      - operations/restarts.md
      - operations/stalled-tasks.md
      - operations/overload.md
      - operations/recovery.md
      - operations/revocation.md
  - Provisional features:
      - guide/circuit-breakers.md
      - guide/checkpoints.md
      - guide/task-configs.md
      - guide/builtin-handlers.md
      - guide/barriers.md
      - guide/service-registry.md
      - guide/embedded.md
      - guide/tracing.md
      - guide/agents.md
      - guide/tooz.md
      - guide/plugins.md
      - guide/outbox.md
      - guide/islands.md
      - guide/rollouts.md
      - guide/namespaces.md
      - guide/simulator.md
      - operations/sharding.md
      - operations/partitions.md
  - Reference:
      - reference/python.md
      - reference/types.md
      - reference/workflows.md
      - reference/workflow-errors.md
      - reference/workflow-deploys.md
      - reference/workflow-messages.md
      - reference/workflow-limits.md
      - reference/testing.md
      - reference/cli.md
      - reference/http.md
      - reference/channel.md
      - reference/configuration.md
      - reference/client.md
      - reference/type-conversion.md
      - reference/retries.md
      - reference/schedules.md
      - reference/workers.md
      - reference/transactions.md
      - reference/access-control.md
      - reference/limits.md
      - reference/metrics.md
      - reference/compatibility.md
      - reference/django.md
      - reference/deployment.md
      - features.md
      - dependencies.md
      - releasing.md
