#ENC[AES256_GCM,data:9WV5wJm19WF/YlveTK2l3GMHrJNc2DOzP42FsPfnLn0Ad9bv6urCWEf0VfFEteJxIzZI+jovX99IZbS1RLkl,iv:8ungs6HuFiXHkmBuqF0VGhs4xD1rU97vtTHK1Nor3m8=,tag:QOODhB3i1cld6TQu6ULurQ==,type:comment]
db:
    password: ENC[AES256_GCM,data:bcdflqWiRMkm8jc3TQ==,iv:J3UNUPyycgujIKi0oR1TBWVRNkwGJTw5kx2nZPwohDI=,tag:EUmJLod0RZL04FscMsLF8Q==,type:str]
    port: ENC[AES256_GCM,data:VkPEvw==,iv:ayQoSn9o+rVFg6xDBKezKbrfHFt1AOdBdKLgZmqDuDg=,tag:uxMEJMkxJap6IEmIgoRyQQ==,type:int]
    ratio: ENC[AES256_GCM,data:IyJJ,iv:atpgfDa2dI6+LT1IensQxx+DkupM2OlxruvGUEUgb64=,tag:vOqCIaI2dBA7SJ7tsE9MHQ==,type:float]
    tls: ENC[AES256_GCM,data:atVs0w==,iv:Ga1s/KKxZV+vyXcmL9DBbpsGi6aElxdBhmAbq/adZyY=,tag:jCbPcucvzSG3z904JInRCw==,type:bool]
    empty: ""
    nothing: null
    hosts:
        - ENC[AES256_GCM,data:4MuP,iv:D6tnfuUa5RWjxLnuC99V85MFA2l04+XPs6FUrNrZDCk=,tag:dPS2dZHRm6evjcEYAu2d0g==,type:str]
        #ENC[AES256_GCM,data:i2UwiKNA3ZpaZQ==,iv:mBQGSqAmtPvDKQWuYu0FO7AURGyHmNDtzLgK18SF7iY=,tag:JnN/Oet8H8Iw3JlyiXcm7Q==,type:comment]
        - name: ENC[AES256_GCM,data:tGuV,iv:xNuiUcjl2qhtwsu623EBzqwRyFtVT3i2x2J+lZnuD84=,tag:9M5008fpLLW7fScUkhHaHg==,type:str]
note_unencrypted: in clear
size_unencrypted: 16
on_unencrypted: true
key: ENC[AES256_GCM,data:myeQlj1datVH+jB1LuQ/I86Wuvru9ljsTQRpMl1xjnJcYDgCa/Ua6uG1BAAUVCMw4770MzSBsTMFjhXLHA==,iv:y2oh/4ze85Vf1QGyokq8jUnsI4uyacVaeMwZhEKQ4R8=,tag:8lfrB/j1pc4u+fTZbuTZLQ==,type:str]
sops:
    age:
        - recipient: age1frq62f25t6wargvat2n6q8a99tmlcnt47qmmehu2vt7stmt0peuqtqrm4k
          enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBMTUxhQ1RMengzZjdpZVRT
            c2x6bTVHczdzVUpEazVXZmttSTVTR29hTlR3Ck9kY3o1ck1QZFFJc3dIbmdVVTJ2
            SjZhdVZ5c3ZFallIUGdVUTY3N1dyUDgKLS0tIGxVbFc5cXgxM2I4MHlRTmE4bG9J
            QzhzZ3VGOEhZd1hIOG5nRUZuMWVmTEkK9IWLIk50F4yOy/sCol9SDbALWggXBO+Q
            LGoa6W4VF2RDTqwZVCQZ457owSSXmmhq62TByveh14GtDrfCfCZ4kg==
            -----END AGE ENCRYPTED FILE-----
        - recipient: age1eegqls0w65mlhp45qyld9tp7t9h7n4kqvqey8qz9zqk2sph3vdsqve576a
          enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBNTU5jbTVGWEZkazBscmxI
            LzFCajBWRG83UUNIUVNid3U0SnBiaDd0MHlNClM2WWdnUmVqZ3c2OE94N0tMN3p2
            NTRyNVp0M0Uwb3RtcXd5ckt1Zzg5TlUKLS0tIHNHT0pwbllzZzNIeVZEYkdqcEJE
            UERydXQ3V1JCQ3BaWncwbGNaa0RDMk0KI4XZHaOvIDvKxaq4dxw18E8RfiIryid/
            iKT84vILW2FscCXXfM9ykbEjKCuD+HDoE63DJW/NrKCZv5P9QfGr0Q==
            -----END AGE ENCRYPTED FILE-----
    lastmodified: "2026-11-23T01:38:22Z"
    mac: ENC[AES256_GCM,data:thWJ/IQpPvy3XcUrQTPxIxsdn3tiN6VrCiJ+TuEWED/qYIRO0+YPI6ztcsllm7CCvYPizJt12JVumBJSkXW2neH0QqUnVy2chjDvalEVWnmVrlUgrtaiWUUssyi1y8OzYwOd3PmxC7iv1E7jlvYb+sjm8PuzJ+pN8nVY2+ejqWA=,iv:+h13Mt6AaDIJ6wUGA6wLp2qc0dzeU6W/05Qc79jzbFY=,tag:43DWpw6HDuVXYDWYToWkGg==,type:str]
    unencrypted_suffix: _unencrypted
    version: 3.11.0
