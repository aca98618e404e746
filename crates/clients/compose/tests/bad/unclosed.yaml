services: {web: {image: "nginx}}
