"""What identifies a call and its caller, what may vary between runs, and how two calls differ."""
