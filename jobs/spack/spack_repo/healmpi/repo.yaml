repo:
  namespace: healmpi
  api: v2.0
