variable "program" {
  type = string
}

job "shimai" {
  type = "system"

  group "driver" {
    task "driver" {
      driver = "raw_exec"

      # Nomad passes the socket in CSI_ENDPOINT.
      config {
        command = var.program
        args    = ["--node", "${node.unique.name}"]
      }

      csi_plugin {
        id   = "shimai"
        type = "controller"
      }
    }
  }
}
