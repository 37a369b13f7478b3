//! Who a container's process is: numbers for the names in the image and in the kubelet's wishes.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::cri::SecurityContext;
use crate::paths::{self, find_in_layers};

/// Longest /etc/passwd or /etc/group that is read.
const FILE_LIMIT: u64 = 4 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub uid: u32,
    pub gid: u32,
    /// All groups, the first one too.
    pub groups: Vec<u32>,
    pub home: String,
}

/// Files of an image as its containers see them.
pub struct LayerFiles<'a> {
    /// Topmost first.
    pub layers: &'a [PathBuf],
}

impl LayerFiles<'_> {
    /// The content of `directory/name`; empty when it is in no layer, or hidden.
    pub fn read(&self, directory: &str, name: &str) -> std::io::Result<String> {
        let target = |path: &Path| {
            let link = find_in_layers(self.layers, path)?.filter(|file| file.metadata.is_symlink());
            link.map(|link| std::fs::read_link(link.path)).transpose()
        };
        let path = paths::resolve_on_disk(&Path::new(directory).join(name), target)?;
        let file = path.map_or(Ok(None), |path| find_in_layers(self.layers, &path))?;
        let mut bytes = Vec::new();
        if let Some(file) = file.filter(|file| file.metadata.is_file()) {
            File::open(file.path)?.take(FILE_LIMIT).read_to_end(&mut bytes)?;
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

/// `image_user` is `USER[:GROUP]` by name or number, as in the image; the security context overrides it.
pub fn resolve(security: &SecurityContext, image_user: &str, passwd: &str, group: &str) -> Result<Identity, String> {
    let wanted = match (security.run_as_user, security.run_as_username.as_str()) {
        (Some(uid), _) => uid.to_string(),
        (None, "") => image_user.split(':').next().unwrap_or("").to_owned(),
        (None, name) => name.to_owned(),
    };
    let user = find_user(&wanted, passwd)?;
    let is_overridden = security.run_as_user.is_some() || !security.run_as_username.is_empty();
    let image_group = image_user.split_once(':').map(|(_, group)| group).filter(|_| !is_overridden);
    let gid = match (security.run_as_group, image_group) {
        (Some(gid), _) => checked_id(&gid.to_string())?,
        (None, Some(name)) => find_group(name, group)?,
        (None, None) => user.gid,
    };
    let mut groups = vec![gid];
    if !security.strict_groups {
        groups.extend(groups_of(&user.name, group));
    }
    for extra in &security.supplemental_groups {
        groups.push(checked_id(&extra.to_string())?);
    }
    let mut seen = std::collections::BTreeSet::new();
    groups.retain(|gid| seen.insert(*gid));
    Ok(Identity { uid: user.uid, gid, groups, home: user.home })
}

struct User {
    name: String,
    uid: u32,
    gid: u32,
    home: String,
}

/// A number is always an ID. Otherwise an image could name its root `1000`, and so evade `runAsNonRoot`.
fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// To the kernel the highest number means "no change", which would leave the process as root.
fn checked_id(text: &str) -> Result<u32, String> {
    text.parse().ok().filter(|id| *id != u32::MAX).ok_or_else(|| format!("the user or group ID {text} is out of range"))
}

/// The fields of each entry in /etc/passwd or /etc/group.
fn entries(file: &str) -> impl Iterator<Item = Vec<&str>> {
    file.lines().map(str::trim).filter(|line| !line.starts_with('#')).map(|line| line.split(':').collect())
}

fn find_user(wanted: &str, passwd: &str) -> Result<User, String> {
    let wanted = if wanted.is_empty() { "0" } else { wanted };
    let number = is_number(wanted).then(|| checked_id(wanted)).transpose()?;
    for fields in entries(passwd) {
        let [name, _, uid, ..] = fields.as_slice() else { continue };
        let field = |index: usize| fields.get(index).copied().filter(|field| !field.is_empty());
        let (Ok(uid), Ok(gid)) = (checked_id(uid), checked_id(field(3).unwrap_or("0"))) else { continue };
        if number.map_or(*name == wanted, |number| number == uid) {
            return Ok(User { name: (*name).to_owned(), uid, gid, home: field(5).unwrap_or("/").to_owned() });
        }
    }
    let uid = number.ok_or_else(|| format!("unable to find user {wanted}: no matching entries in passwd file"))?;
    Ok(User { name: String::new(), uid, gid: 0, home: "/".to_owned() })
}

/// The home directory of a user ID, or `/`.
pub fn home_of(uid: u32, passwd: &str) -> String {
    find_user(&uid.to_string(), passwd).map_or_else(|_| "/".to_owned(), |user| user.home)
}

pub fn find_group(wanted: &str, group: &str) -> Result<u32, String> {
    if is_number(wanted) {
        return checked_id(wanted);
    }
    let mut named = entries(group).filter(|fields| fields.first() == Some(&wanted));
    let gid = named.find_map(|fields| checked_id(fields.get(2)?).ok());
    gid.ok_or_else(|| format!("unable to find group {wanted}: no matching entries in group file"))
}

/// Groups that list the user as a member. As in containerd, the group with the user's own name does not count.
fn groups_of<'a>(name: &'a str, group: &'a str) -> impl Iterator<Item = u32> + 'a {
    entries(group).filter_map(move |fields| {
        let [group, _, gid, members, ..] = fields.as_slice() else { return None };
        let member = !name.is_empty() && *group != name && members.split(',').any(|member| member == name);
        if member { checked_id(gid).ok() } else { None }
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\napp:x:1000:100:App:/home/app:/bin/sh\nbroken\n";
    const GROUP: &str = "root:x:0:\nusers:x:100:\nwheel:x:10:root,app\n";

    fn identity(security: &SecurityContext, image: &str) -> Result<(u32, u32, Vec<u32>, String), String> {
        resolve(security, image, PASSWD, GROUP).map(|i| (i.uid, i.gid, i.groups, i.home))
    }

    #[test]
    fn users_are_found_by_name_and_number() {
        let none = SecurityContext::default();
        let home = |home: &str| home.to_owned();
        assert_eq!(identity(&none, "").unwrap(), (0, 0, vec![0, 10], home("/root")));
        assert_eq!(identity(&none, "app").unwrap(), (1000, 100, vec![100, 10], home("/home/app")));
        assert_eq!(identity(&none, "1000:wheel").unwrap(), (1000, 10, vec![10], home("/home/app")));
        assert_eq!(identity(&none, "4242").unwrap(), (4242, 0, vec![0], home("/")));
        assert!(identity(&none, "nobody").unwrap_err().contains("unable to find user nobody"));
        assert!(identity(&none, "app:ghosts").unwrap_err().contains("unable to find group ghosts"));
    }

    #[test]
    fn odd_entries_are_read_as_by_containerd() {
        let passwd = "7:x:0:0\n  short:x:5:6 \nshorter:x:8\nall:x:4294967295:1::/:\n";
        let group = "#old:x:1:short\nshort:x:2:short\nother:x:3:a,short \n9:x:0:\n";
        let ids = |user| resolve(&SecurityContext::default(), user, passwd, group).ok().map(|it| (it.uid, it.groups));
        assert_eq!(ids("short"), Some((5, vec![6, 3])));
        assert_eq!(ids("shorter"), Some((8, vec![0])));
        assert_eq!(ids("7:9"), Some((7, vec![9])));
        assert_eq!(["all", "4294967295", "-1", "1:4294967295"].map(ids), [None, None, None, None]);
    }

    #[test]
    fn the_security_context_comes_first() {
        let security = SecurityContext {
            run_as_user: Some(5),
            run_as_group: Some(7),
            supplemental_groups: vec![8, 7],
            ..SecurityContext::default()
        };
        assert_eq!(identity(&security, "app:users").unwrap(), (5, 7, vec![7, 8], "/".to_owned()));
        let negative = SecurityContext { run_as_group: Some(-1), ..SecurityContext::default() };
        assert!(identity(&negative, "").is_err());
    }
}
