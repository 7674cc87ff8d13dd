"""Positions the nodes and edges of a group's outline for drawing.

The layout library is pure Python and needs tens of milliseconds for the largest outline, so call it from a thread.
The positions are cached by the shape of the graph, so a change of state never moves a node.
"""

from dataclasses import dataclass
from functools import lru_cache
from itertools import chain
from typing import Final, NamedTuple

from quorate.api.groups import OutlineInfo, OutlineNodeInfo

NODE_WIDTH: Final = 180
NODE_HEIGHT: Final = 66
LEVEL_GAP: Final = 44
SIBLING_GAP: Final = 14
COMPENSATION_GAP: Final = 36
MARGIN: Final = 4
MAX_COLUMNS: Final = 5
"""The number of nodes that fit side by side. A deeper graph is drawn from top to bottom if it is narrow enough."""
STATE_PRECEDENCE: Final = (
    "failed",
    "running",
    "held",
    "ready",
    "scheduled",
    "blocked",
    "cancelled",
    "skipped",
    "resolved",
)
"""A node with several tasks takes the colour of the first of these states that occurs in it."""

Point = tuple[float, float]


class PlacedNode(NamedTuple):
    """A node with the position of its top left corner."""

    info: OutlineNodeInfo
    x: int
    y: int

    @property
    def counts(self) -> list[tuple[str, int]]:
        """The number of tasks in each state, starting with the state that most needs attention."""
        counts = self.info.counts
        return [(state, counts[state]) for state in (*STATE_PRECEDENCE, "succeeded") if state in counts]


@dataclass(frozen=True)
class Drawing:
    """A graph in pixels. Edges are SVG path data."""

    width: int
    height: int
    nodes: list[PlacedNode]
    edges: list[str]
    compensation_edges: list[str]

    def count(self, state: str) -> int:
        """Return the number of tasks in a state, including compensations."""
        return sum(node.info.counts.get(state, 0) for node in self.nodes)


class _Layout(NamedTuple):
    """Positions as (level, offset within the level), in units of one node. A route leads from node to node."""

    positions: list[Point]
    routes: list[list[Point]]


def draw_outline(outline: OutlineInfo, is_saga: bool) -> Drawing:
    """Lay out an outline. A saga reserves space beside each step, so that its compensation does not move anything."""
    steps = [node for node in outline.nodes if node.compensates is None]
    if not steps:
        return Drawing(0, 0, [], [], [])
    positions, routes = _compute_layout(len(steps), tuple(outline.edges))
    depth, breadth = (max(values) + 1 for values in zip(*positions, strict=True))
    is_vertical = depth > MAX_COLUMNS and breadth * (2 if is_saga else 1) <= MAX_COLUMNS
    # Sizes along the direction of the edges, and across it.
    length, thickness = (NODE_HEIGHT, NODE_WIDTH) if is_vertical else (NODE_WIDTH, NODE_HEIGHT)
    level_step = length + (LEVEL_GAP * 2 // 3 if is_vertical else LEVEL_GAP)
    compensation_offset = thickness + COMPENSATION_GAP
    reserved = compensation_offset if is_saga else 0
    sibling_step = thickness + reserved + SIBLING_GAP

    def locate(position: Point, along: float = 0, across: float = 0) -> tuple[int, int]:
        main = round(MARGIN + position[0] * level_step + along)
        cross = round(MARGIN + position[1] * sibling_step + across)
        return (cross, main) if is_vertical else (main, cross)

    def trace(route: list[Point]) -> str:
        path = "M{} {}".format(*locate(route[0], length, thickness / 2))
        bend = (level_step - length) / 2
        for number, position in enumerate(route[1:], start=1):
            if number > 1:
                path += "L{} {}".format(*locate(route[number - 1], length, thickness / 2))
            start = locate(route[number - 1], length + bend, thickness / 2)
            end = locate(position, -bend, thickness / 2)
            path += "C{} {} {} {} {} {}".format(*start, *end, *locate(position, -6, thickness / 2))
        return path + "L{} {}".format(*locate(route[-1], -1, thickness / 2))

    nodes = [PlacedNode(step, *locate(position)) for step, position in zip(steps, positions, strict=True)]
    compensation_edges = []
    for node in outline.nodes:
        if node.compensates is not None:
            position = positions[node.compensates]
            nodes.append(PlacedNode(node, *locate(position, 0, compensation_offset)))
            ends = *locate(position, length / 2, thickness), *locate(position, length / 2, compensation_offset - 1)
            compensation_edges.append("M{} {}L{} {}".format(*ends))
    last_offset = max(offset for _, offset in chain(positions, *routes))
    size = locate((depth - 1, last_offset), length + MARGIN, thickness + reserved + MARGIN)
    return Drawing(*size, nodes, [trace(route) for route in routes], compensation_edges)


@lru_cache(maxsize=64)
def _compute_layout(size: int, edges: tuple[tuple[int, int], ...]) -> _Layout:
    from grandalf.graphs import Edge, Vertex, graph_core
    from grandalf.layouts import SugiyamaLayout, VertexViewer

    # The library lays out one connected component at a time. A hidden root joins them all.
    *vertices, root = (Vertex(node) for node in range(size + 1))
    for vertex in (*vertices, root):
        vertex.view = VertexViewer(w=1, h=1)
    targets = {after for _, after in edges}
    links = [Edge(vertices[before], vertices[after]) for before, after in sorted(edges)]
    root_links = [Edge(root, vertices[node]) for node in range(size) if node not in targets]
    # Unlike `Graph`, `graph_core` keeps the order of the vertices, which makes the layout deterministic.
    layout = SugiyamaLayout(graph_core([root, *vertices], root_links + links))
    layout.xspace = 0
    # The library raises the process's recursion limit to search for cycles, and for graphs with about 1,000 levels.
    # An outline is acyclic and far smaller, and an explicit list of inverted edges skips the search.
    layout.init_all(roots=[root], inverted_edges=[])
    layout.draw()

    levels = layout.layers[1:]
    origin = min(vertex.view.xy[0] for vertices_in_level in levels for vertex in vertices_in_level)
    points: dict[object, Point] = {}
    for level, vertices_in_level in enumerate(levels):
        offset = -1.0
        for vertex in vertices_in_level:
            # The library's compaction can leave neighbours less than one node apart.
            offset = max(offset + 1, vertex.view.xy[0] - origin)
            points[vertex] = (level, offset)

    # An edge that spans several levels passes through one extra vertex on each.
    routes = [layout.ctrls[link].values() if link in layout.ctrls else link.v for link in links]
    return _Layout([points[vertex] for vertex in vertices], [sorted(points[v] for v in route) for route in routes])
