A: ENC[AES256_GCM,data:Wg==,iv:iMUx8NshtTn+eFRFlGTInMiofw9yEazOlPNCXzF7G+0=,tag:wGoFEFY4TI7dd7ZwumjQTg==,type:float]
B: ENC[AES256_GCM,data:Ko5G,iv:aUITcKuGvXzdlZ9yG9F181LWi/aXoayi9ZW8/TjEm98=,tag:0S3Di8fg8CCuL20H9kAYZQ==,type:float]
C: ENC[AES256_GCM,data:fg==,iv:ps3WRBHDHsvB25kzmXputWf+L3fceSo89Ee5SC1BIe4=,tag:1h4PUDb7BaXeh+3wEZEb9Q==,type:int]
sops:
    age:
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBXeER6QjFQdEFHWWZSNTBi
            VVlDTEJ3NGNvUVRVZm9XVFYwUmFGMXdIWUNBClZMcVBiRFM3ZVU5WkM5bEtIL0Nm
            MDRuQWxjOUdqN21yZVpHdFFhTS9INjAKLS0tIDRmNW1NKzVsOWh6Vk42QkFpM0pl
            L29kcGFRWnhISzVMSlAydkNYUG9LVXcKchDop506y9SA97W2ezUX9jL8PqChLiKh
            72npFjB2w9OD0iTITVOMdxg/VBz8tsHxC4BQ6eMYZ4bkncLq6LPytA==
            -----END AGE ENCRYPTED FILE-----
          recipient: age1veeg4scpaf5uzgysuhdm7qsm7qftzwrz2st7vmef7pkey38uwg7q4k6s79
    lastmodified: "2026-12-30T18:39:06Z"
    mac: ENC[AES256_GCM,data:hwqbHfU8JtgxBcywYoqnixE6VaPIQweiVCcVXbRmYl31a4JqNoo2evNAY1B0LZtUjLrMT4dSjArLGA+stuh2aUKBnBigiw2RbC3pIAvRywpWY0isI4QcSAglOqnsnvuiF4IANi5J95rdlnvhttL7ocC/9zfcM/UBJA4FaYPlVBQ=,iv:72ewIDvj4jdNt0Er7OpfQVL7Qm9U+gxC60SEnyWHw40=,tag:lFyD1Y9CLDkQd39DLuG8Pg==,type:str]
    unencrypted_suffix: _unencrypted
    version: 3.13.1
