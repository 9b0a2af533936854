resource data {
    protocol C;           # 同期レプリケーション(A=非同期, B=準同期, C=同期)

    net {
        after-sb-0pri discard-younger-primary;
        after-sb-1pri discard-secondary;
        after-sb-2pri disconnect;
    }

    disk {
        on-io-error detach;
    }

    on ha-node1 {
        device /dev/drbd0;
        disk /dev/sdb1;
        address 192.168.1.101:7789;
        meta-disk internal;
    }

    on ha-node2 {
        device /dev/drbd0;
        disk /dev/sdb1;
        address 192.168.1.102:7789;
        meta-disk internal;
    }
}
