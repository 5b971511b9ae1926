//! Creates the seed: the ISO image from which cloud-init in a guest reads its settings.

use super::{HostResult, LocalGuestHost, create_world_readable_dir, remove_if_exists};
use hafen_model::spec::guest::{
    GUEST_MEDIA_DIR, Guest, cloud_init_seed_path, network_config_path, user_data_path, vendor_data_path,
};
use std::path::Path;

impl LocalGuestHost {
    pub(super) fn create_cloud_init_seed(&self, guest: &Guest) -> HostResult {
        let name = self.guest_name();
        self.write_state_file("meta-data", &format!("instance-id: {}\nlocal-hostname: \"{name}\"\n", guest.uuid))?;
        let mut files = vec![format!("meta-data={}", self.state_file("meta-data").display())];
        if Path::new(&user_data_path(name)).exists() {
            files.push(format!("user-data={}", user_data_path(name)));
        } else {
            // cloud-init ignores a seed without user data.
            self.write_state_file("user-data", "#cloud-config\n{}\n")?;
            files.push(format!("user-data={}", self.state_file("user-data").display()));
        }
        for (name_in_seed, path) in
            [("vendor-data", vendor_data_path(name)), ("network-config", network_config_path(name))]
        {
            if Path::new(&path).exists() {
                files.push(format!("{name_in_seed}={path}"));
            }
        }
        create_world_readable_dir(GUEST_MEDIA_DIR)?;
        let seed_path = cloud_init_seed_path(name);
        // The seed can hold secrets, so only root may read it. libvirt opens it for the guest.
        let mut args = vec!["sh", "-c", r#"umask 077; exec "$@""#, "sh", "xorrisofs", "-quiet", "-V", "cidata"];
        args.extend(["-J", "-r", "-o", &seed_path, "-graft-points"]);
        args.extend(files.iter().map(String::as_str));
        remove_if_exists(&seed_path)?;
        self.run_with_journal_entry(&args)
    }
}
