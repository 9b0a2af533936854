<disk type='network' device='disk'>
  <driver name='qemu' type='raw' cache='none' discard='unmap'/>
  <source protocol='nbd' name='{name}' tls='yes'>
    <host name='{address}' port='{port}'/>
    <reconnect delay='{delay}'/>
  </source>
  <target dev='vda' bus='virtio'/>{access}
</disk>
