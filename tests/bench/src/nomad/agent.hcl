# Settings of each agent of Nomad. The benchmark replaces the words in capitals.
name      = "NAME"
data_dir  = "DIRECTORY/NAME/data"
bind_addr = "ADDRESS"
log_level = "WARN"

# By default, Nomad contacts its maker, Consul, Vault and the metadata addresses of clouds.
disable_update_check = true

consul {
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}

tls {
  http                   = true
  rpc                    = true
  verify_server_hostname = true
  verify_https_client    = true
  ca_file                = "DIRECTORY/nomad-agent-ca.pem"
  cert_file              = "DIRECTORY/global-ROLE-nomad.pem"
  key_file               = "DIRECTORY/global-ROLE-nomad-key.pem"
}

server {
  enabled          = IS_SERVER
  bootstrap_expect = 3

  server_join {
    retry_join     = ["10.88.0.11", "10.88.0.12", "10.88.0.13"]
    retry_interval = "1s"
  }

  # Wharf spreads by default.
  default_scheduler_config {
    scheduler_algorithm = "spread"
  }
}

client {
  enabled           = IS_CLIENT
  servers           = ["10.88.0.11", "10.88.0.12", "10.88.0.13"]
  network_interface = "eth0"

  options = {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist"     = "exec"
  }

  # Otherwise, each task gets a copy of much of the machine.
  chroot_env {
    "DIRECTORY/root/bin/busybox" = "/bin/busybox"
  }
}
