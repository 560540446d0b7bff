"""Real applications under a client that counts acknowledged writes; see docs/design/applications.md."""
