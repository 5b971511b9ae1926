# Taken for the tests of src/agent/sops.rs; made by sops 3.11.0.
db:
    password: ENC[AES256_GCM,data:EbZiZLgkW+PP4FxMCQ==,iv:oAI8ttpvSBpCmSIgZ2sJIxpivXuwtUJJLjcRM/WL8Zw=,tag:DBCbq9a2Z8F93BctGuIEWA==,type:str]
    port: ENC[AES256_GCM,data:r+AjkQ==,iv:eC+6huNOsm4YOhRnou08B1TbHT8a1+SLOBtpUf0lRCA=,tag:/QdI3CY6h2c9DNcTiXuGsw==,type:int]
    ratio: 1.5
    tls: true
    empty: ""
    nothing: null
    hosts:
        - one
        # a comment
        - name: two
note_unencrypted: in clear
size_unencrypted: 16
on_unencrypted: true
key: |
    -----BEGIN KEY-----
    several lines of a key
    -----END KEY-----
sops:
    age:
        - recipient: age1frq62f25t6wargvat2n6q8a99tmlcnt47qmmehu2vt7stmt0peuqtqrm4k
          enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSB0RHQvT0ZGMnpvbmZ5WHdU
            K2JPUmtvelhIVGFUS1puRzd6Slh2QlJLcFFBCnNPdkVxbHlkRGZsV1FEQnpHaUxP
            cGQ5Mk5iTUE5d2JFRDBYS2NmNjJMZUUKLS0tIDRzTGNqMFhXZVFXRENuNjFuYkNP
            MFRkQlkyamFlY1hZTWJqam5SMXVBSFEKyIqXRUv0Tlf0Hw7C8xHthxSYAijsvMsg
            32ExN9LBzrWWjdYwLsFd6qi+6uVPrx/LEssbbnIZdc4fKTEyRBKP3g==
            -----END AGE ENCRYPTED FILE-----
    lastmodified: "2026-11-23T01:39:37Z"
    mac: ENC[AES256_GCM,data:Y431UdA4E4V6haWXWBLlfLwl9ANmbVKjhcgGb4wY2Za+qu+VcksjkVIye192dc78ZPqMQpT0vURRZ51nsTkQnZG3/R1d44g39BmP9Frn5jENKQvxGFOwZ3RRndTOkAZeEgz5jY62iRr5tJX5bq6Z22rFM/xvJx4pRoqHZPwVNp4=,iv:oG0JNNR7ju7+k4RpU8V9xosoBaAecUUSXKD4FlaX34U=,tag:vMoalfUEkUK2df4JEfxhNw==,type:str]
    encrypted_regex: ^(password|port)$
    mac_only_encrypted: true
    version: 3.11.0
