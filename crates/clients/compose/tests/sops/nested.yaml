#ENC[AES256_GCM,data:bO8ktA==,iv:0F7nzfo0ywEtC/GeBEQfwrqAkXx6j243qaMZmgtqeCw=,tag:Rz+MpHVoRN43nbwowitdyg==,type:comment]
db:
    password: ENC[AES256_GCM,data:fIfRoaXTGeG0To/Y0F4=,iv:cQfLS21MyJsEXKSttNh7oHx2LjLiOKiuGQcsz/J3nYw=,tag:uW+uR2z9HOdNid50dDrgCQ==,type:str]
    port: ENC[AES256_GCM,data:vLnNLQ==,iv:pI8mufBbp0w8TpTxTrHLoHWxVsJEigQxO4VVrL7P9V0=,tag:vkZPPnkFqQhxYtvnCaPcnA==,type:int]
    ratio: ENC[AES256_GCM,data:ClHE,iv:tUdA7Nb4mEpALvZAwgaiKQiPGzVq7jF/Fm0B55r9VaY=,tag:k0qwX+6cEF4C8RJWHUzOcQ==,type:float]
    "on": ENC[AES256_GCM,data:cJJZjg==,iv:qNaDDEmTZ0fiqsI1aqFz+LVT34vyllfynxs+yfSdYC8=,tag:+HqAYNcAsNIAGvvLozr88w==,type:bool]
    empty: ""
    nothing: null
    when: ENC[AES256_GCM,data:OjAEX0y8gl4zoJcwyWL+SnA1zKM=,iv:UDUtwdHXXqVWWdxTaGbgu7jb+xHurZi6XdHNdMl6PyI=,tag:XccEJT6UhYTsWD0GKBzegA==,type:time]
    list:
        - ENC[AES256_GCM,data:gt4vpqv/,iv:KfjqF9f8o6YEA+Af+yjAJogEAFraBC+4lCv24mtogiA=,tag:ypvNmbvdA25QsGMyWrNMuw==,type:comment]
        - ENC[AES256_GCM,data:nw==,iv:0xaIsrlzuNkgBBq0mWAw8i4XnStaiRkCV+EwUtHp+yI=,tag:CWyboyWEgfqXVZX5Lg4g6g==,type:str]
        - x: ENC[AES256_GCM,data:ig==,iv:exa0L5Q2WJT+uHvnhnopLNM09sIZtxNjPDltYAkc4CA=,tag:FNDJiwWObC162EHFNzXoQA==,type:int]
        - []
plain_unencrypted:
    a: true
    b: 1e+30
    c: "true"
    d: 2020-01-02T00:00:00Z
    e: text
    f: 2
    g: |
        two
        lines
sops:
    age:
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSByYWkzaEtkS3VJa2tqRUhM
            ekRmSU5uQXZPeTN6WkgvVHF3elBkalFUamdzClBzR2FNVjB5bGh5cHRkZXhSNGVv
            SnNLbHJjdnBJV0pXd004UE03VWdESHMKLS0tIExVWlUybjdQUElQZ3JJTXVwazF4
            bUl0Qm1BeXBqdHJlN2hUS1RzeVYydVUKLLQjwGVRSs2zUiJpupl6ayhmu/XXwEjS
            31Avk7g1LMIARh/FirWYBQBfQrMwYkj5p5UvC2edoUcPyKd7YDCb1g==
            -----END AGE ENCRYPTED FILE-----
          recipient: age1eds3sjs0kdzyf67ddzgujcr6dkgspcxsjrjyc4h2pflcdl2czy4qeqc6pp
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSA3TzZ4UW9ZSVFHV1p6Tkdm
            Y0VoK1A4L3hkaEd0ZUVtand1UFdEQjdNKzJBCnlaZFVETnRYS0VOVGZNaW5VT1JS
            T1dSaHJDaGMzTXlvMnhTeDc3SGFlODgKLS0tIE83OG0wcVEwUmZnaWRxN2dTa1Vs
            ZW9hMDVEUkJZdGJ2S1A4d1N2Q2FXSTQKdKMlWQkxXKmvQVvnDIKKCToQRwKVy8QI
            LsdeEqsSyBvkQdBxxAAIPBoOU6r3K07zwtTENjuMb3trLsEGHqI5pA==
            -----END AGE ENCRYPTED FILE-----
          recipient: age1veeg4scpaf5uzgysuhdm7qsm7qftzwrz2st7vmef7pkey38uwg7q4k6s79
    lastmodified: "2026-12-29T06:54:02Z"
    mac: ENC[AES256_GCM,data:FCYTbAIztKl1snhCIHDjtbzg5RZGzFdTRnm6gqUxmVrCCku3qAEmyaiOLvk3rZyPiYWD9wtUrXFJb4hAOD9qA6E//pfDCu3ZpfKkD/fyPfhZ/oRBenqmQEfrM20EO5kkxogbIoPIloaxn/rjFMgRJYqj+xd11gcQMsi9MyqfIo4=,iv:mznSdfUM7H31rEj7z2N7K5R4kBv0N8+UoAQnv6cOOTk=,tag:jEOs5Y941OdgHYwhwDlXIw==,type:str]
    unencrypted_suffix: _unencrypted
    version: 3.13.1
---
second: ENC[AES256_GCM,data:gg==,iv:r9OJes2cxTMT382y8FwCh3Y5OiyVPkFZk9vQ0griGms=,tag:t+eOVDeAREb+OvDZ9OVJCQ==,type:str]
sops:
    age:
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSByYWkzaEtkS3VJa2tqRUhM
            ekRmSU5uQXZPeTN6WkgvVHF3elBkalFUamdzClBzR2FNVjB5bGh5cHRkZXhSNGVv
            SnNLbHJjdnBJV0pXd004UE03VWdESHMKLS0tIExVWlUybjdQUElQZ3JJTXVwazF4
            bUl0Qm1BeXBqdHJlN2hUS1RzeVYydVUKLLQjwGVRSs2zUiJpupl6ayhmu/XXwEjS
            31Avk7g1LMIARh/FirWYBQBfQrMwYkj5p5UvC2edoUcPyKd7YDCb1g==
            -----END AGE ENCRYPTED FILE-----
          recipient: age1eds3sjs0kdzyf67ddzgujcr6dkgspcxsjrjyc4h2pflcdl2czy4qeqc6pp
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSA3TzZ4UW9ZSVFHV1p6Tkdm
            Y0VoK1A4L3hkaEd0ZUVtand1UFdEQjdNKzJBCnlaZFVETnRYS0VOVGZNaW5VT1JS
            T1dSaHJDaGMzTXlvMnhTeDc3SGFlODgKLS0tIE83OG0wcVEwUmZnaWRxN2dTa1Vs
            ZW9hMDVEUkJZdGJ2S1A4d1N2Q2FXSTQKdKMlWQkxXKmvQVvnDIKKCToQRwKVy8QI
            LsdeEqsSyBvkQdBxxAAIPBoOU6r3K07zwtTENjuMb3trLsEGHqI5pA==
            -----END AGE ENCRYPTED FILE-----
          recipient: age1veeg4scpaf5uzgysuhdm7qsm7qftzwrz2st7vmef7pkey38uwg7q4k6s79
    lastmodified: "2026-12-29T06:54:02Z"
    mac: ENC[AES256_GCM,data:FCYTbAIztKl1snhCIHDjtbzg5RZGzFdTRnm6gqUxmVrCCku3qAEmyaiOLvk3rZyPiYWD9wtUrXFJb4hAOD9qA6E//pfDCu3ZpfKkD/fyPfhZ/oRBenqmQEfrM20EO5kkxogbIoPIloaxn/rjFMgRJYqj+xd11gcQMsi9MyqfIo4=,iv:mznSdfUM7H31rEj7z2N7K5R4kBv0N8+UoAQnv6cOOTk=,tag:jEOs5Y941OdgHYwhwDlXIw==,type:str]
    unencrypted_suffix: _unencrypted
    version: 3.13.1
