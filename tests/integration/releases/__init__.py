"""Today's code opens what each release has stored. The tests need neither git nor root.

Each archive in the folder `fixtures` has the files of a cluster that ran one release. `catalog` lists the releases and
the archives' contents, and `write` makes the archive of a new release. Never rewrite an archive to make a test pass.
"""
