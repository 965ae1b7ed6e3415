"""Recovery from the model's transcript. A model request holds the whole state of its tool loop.

``loops`` finds a task's loops in its journal, and ``plan`` chooses between a replay, a resume and a review.
``places`` answers a re-run's model calls by their place in a loop, and ``splices`` gives the provider the
transcript of an unbroken run.
"""
