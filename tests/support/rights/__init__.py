"""Compares the reports on access with real requests, in generated worlds.

| Modules | Job |
|---|---|
| ``worlds``, ``policies``, ``changes`` | Draw the ``steps`` that build and change a world. |
| ``site``, ``callers``, ``probes`` | Run the steps, sign in, and record what requests get. |
| ``claims``, ``observation`` | Read a report's sentences, and compare them with that record. |
| ``lists``, ``bucket_show``, ``explanations``, ``list_buckets``, ``failover`` | Check a report. |

No module evaluates a policy. ``SOS_RIGHTS_SEEDS=0:200`` selects the worlds.
"""
