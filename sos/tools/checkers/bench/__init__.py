"""`sos bench`: measures any S3 stores with a light client that checks every response.

``plan`` says what to measure, ``client`` sends and checks single requests, ``bucket`` owns a
store's temporary bucket, ``workload`` measures one load, ``run`` alternates between the stores, and
``report`` summarizes the samples.
"""
