"""The patches, with one module for each library. The hook loads a module when the program imports its library.

A module only adapts its library. The rules that libraries share are in the package above.
"""
