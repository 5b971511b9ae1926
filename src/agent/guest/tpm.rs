//! Keeps the state of an emulated TPM. It holds the keys of encrypted disks, and libvirt deletes it when a transient
//! domain ends, unless the domain says `persistent_state`.

/// Finds an emulated TPM without `persistent_state` in a domain's XML. Returns the byte offset right after its
/// `<backend`, where the attribute can be inserted.
fn nonpersistent_tpm_backend_offset(xml: &str) -> Option<usize> {
    let document = roxmltree::Document::parse(xml).ok()?;
    let backend = document.descendants().find(is_nonpersistent_tpm_backend)?;
    Some(backend.range().start + "<backend".len())
}

fn is_nonpersistent_tpm_backend(node: &roxmltree::Node<'_, '_>) -> bool {
    node.has_tag_name("backend")
        && node.parent().is_some_and(|parent| parent.has_tag_name("tpm"))
        && node.attribute("type") == Some("emulator")
        && !node.has_attribute("persistent_state")
}

/// Whether libvirt would delete the state of this domain's TPM if the domain ended while it is transient.
pub(super) fn lacks_persistent_tpm_state(xml: &str) -> bool {
    nonpersistent_tpm_backend_offset(xml).is_some()
}

/// Adds `persistent_state='yes'` to the emulated TPM in a domain's XML. Returns None if no TPM lacks the attribute.
pub(super) fn with_persistent_state(xml: &str) -> Option<String> {
    let (before, after) = xml.split_at(nonpersistent_tpm_backend_offset(xml)?);
    Some(format!("{before} persistent_state='yes'{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domain(devices: &str) -> String {
        format!("<domain><devices><rng><backend type='emulator'/></rng>{devices}</devices></domain>")
    }

    #[test]
    fn an_emulated_tpm_gets_persistent_state() {
        let changed_xml =
            with_persistent_state(&domain("<tpm><backend type='emulator' version='2.0'/></tpm>")).unwrap();
        assert_eq!(changed_xml, domain("<tpm><backend persistent_state='yes' type='emulator' version='2.0'/></tpm>"));
        assert!(!lacks_persistent_tpm_state(&changed_xml));
    }

    #[test]
    fn other_domains_stay_as_they_are() {
        let explicit_setting = "<tpm><backend type='emulator' persistent_state='no'/></tpm>";
        for devices in ["", "<tpm><backend type='passthrough'/></tpm>", explicit_setting] {
            assert_eq!(with_persistent_state(&domain(devices)), None);
        }
    }
}
