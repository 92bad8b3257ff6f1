"""A reader in a failover of the database, against scripted responses, in both flavors."""

import asyncio
import json

from spillway import RewoundError, aread, read
from support import both_flavors


def plan(*segments: tuple[str, int, str]) -> dict[str, object]:
    grants = [{"segment": segment, "offset": offset, "history": history} for segment, offset, history in segments]
    return {"topic_id": "t", "cursor": "c", "segments": grants, "sealed": not segments}


class Failover:
    async def test_reader_returns_to_the_common_point(self) -> None:
        page = {"records": [], "next_offset": 3, "end_of_segment": False, "history": "new"}
        replies = {
            "follow": [plan(("a", 8, "old"), ("lost", 2, "old")), plan(("a", 8, "old")), plan()],
            "poll": [{"segments": [{"segment": "a"}]}] * 2,
            "records": [page | {"primary_changed": True}, page | {"end_of_segment": True}],
        }
        headers = {"Content-Type": "application/json"}
        self.proxy.intercept = lambda action, _: (200, headers, json.dumps(replies[action].pop(0)).encode())
        reports: list[RewoundError] = []
        if self.threaded:
            await asyncio.to_thread(list, read(self.client, self.topic, on_rewound=reports.append))
        else:
            await anext(aread(self.client, self.topic, on_rewound=reports.append), None)

        self.assertEqual([(r.segment, r.offset, r.rewound_to) for r in reports], [("a", 8, 3), ("lost", 2, 0)])
        self.assertIn("offset=8&history=old", next(path for path in self.proxy.paths if "/records" in path))
        self.assertEqual(self.proxy.bodies("poll")[1]["segments"], [{"segment": "a", "offset": 3, "history": "new"}])
        self.assertEqual(
            self.proxy.bodies("follow")[1:],
            [{"cursor": "c", "finished": []}, {"cursor": "c", "finished": ["a"], "histories": {"a": "new"}}],
        )


ThreadedFailover, AsyncFailover = both_flavors(Failover)
