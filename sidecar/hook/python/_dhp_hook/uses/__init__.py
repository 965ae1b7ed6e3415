"""Reports the files, programs, connections and libraries that a run uses. The sidecar judges them."""
