id           = "orders"
name         = "orders"
type         = "csi"
plugin_id    = "shimai"
capacity_min = "32MiB"

capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}

parameters {
  copies = "3"
}
