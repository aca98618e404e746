services:
  web: {image: !secret x, command: [!reset a]}
