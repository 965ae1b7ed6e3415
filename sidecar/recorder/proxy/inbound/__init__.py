"""The agent's end of the proxy: its connections and tunnels, and the requests that are read from them."""
