"""Python values as JSON, for the steps that store them."""
