services:
  web: *nothing
