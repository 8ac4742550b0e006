"""`sos prove`: does a store that speaks S3 keep its word? Concurrent clients, a recorded history, a verdict.

A product of its own: it imports nothing of the rest of SOS and judges any endpoint by the same rules. It promises to
claim no more than it saw, and to leave nothing behind. It knows nothing of how a store works inside; only `local`
starts nodes of SOS, by their command line.
"""
