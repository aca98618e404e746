services:
  web:
    image: nginx
   command: x
