PASSWORD: ENC[AES256_GCM,data:1r9WmtSA,iv:YyhrR2mNbhPDndrMOWcfX5Md6wKRwBnccflnGWboaLg=,tag:AwRkhhaGPm/Qk6aHD0sVcQ==,type:str]
PORT: ENC[AES256_GCM,data:qgcQ2A==,iv:JOYou2LX6XUTdAXR0Je48+1VftJrTv4Aui7vZzP6bUw=,tag:ec7BPRYIw9JSWt/4mSewvQ==,type:int]
DEBUG: ENC[AES256_GCM,data:68Cx3w==,iv:hFTUssufbmFLq/imbVWwrR9JTDPKCmiNdXhAbRe3NoI=,tag:bqKZViBwH+hgkQYJnQT0mA==,type:bool]
MODE: plain
sops:
    age:
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBKRWlXUG9sbksxa0daODkz
            OXU2ZWIxYXE4N256MFBxWGZrVmg2UktOWUNBCjRRbEVnSjdHUisybjlEbUN0UUx1
            ZkRzZTd2NGc3b2lpbS9lQVNMT212bTQKLS0tIEE4R0pOdFRpMEZJTlkzUGxnNnhw
            YjlWZ1p0bTFvRVJCekFRSit0NDFpM0UKIljkVNv3SK1WU3itCcCyjkQb7yg2zZfB
            7CiAkjktkTl0DDVD6zkMKW/OyS7o8TKj9l+mai+DyOgz/szBUx7mSA==
            -----END AGE ENCRYPTED FILE-----
          recipient: age1veeg4scpaf5uzgysuhdm7qsm7qftzwrz2st7vmef7pkey38uwg7q4k6s79
    lastmodified: "2026-12-29T06:54:02Z"
    mac: ENC[AES256_GCM,data:JHomRf0DoiuU+7n3wdp+C/rEfRXkkFlBCKZQVm0FA5Rxd0z5yg1Yvrfyt803aAgB8B//7bKaWyEsU0AeL2M3KuciS8ThtyMb5p5D5ZeKI2jriasfYPxsVmPABGW7kIUXQsdgXKO0k3i/KmQTgKedktS8IV8Xg8bzgBJU7bQzrmw=,iv:lakQZAa00NcUVB8jvRwf527hiH4fCHBDw4olgv+OreM=,tag:rCy/SJDYTPoswDiGsIXKbw==,type:str]
    unencrypted_regex: MODE
    version: 3.13.1
