"""The checks that judge a chaos run: the clients' history, the databases and resource leaks.

They share no code with the product, so that a product bug cannot hide itself.
"""
