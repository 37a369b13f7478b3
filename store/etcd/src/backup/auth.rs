//! Users and roles as etcd's file has them.

use prost::Message as _;
use store::core::auth::{Auth, Permission, User};

use super::bolt::{Entry, Value};
use super::read::{Malformed, Reader, malformed};
use crate::proto::{StoredRole, StoredUser, UserAddOptions};

/// Whether clients are asked who they are, and the revision of users and roles.
pub fn about(auth: &Auth) -> Vec<Entry> {
    let enabled = (b"authEnabled".to_vec(), Value::Bytes(vec![u8::from(auth.enabled)]));
    let revision = (b"authRevision".to_vec(), Value::Bytes(auth.revision.to_be_bytes().to_vec()));
    vec![enabled, revision]
}

pub fn roles(auth: &Auth) -> Vec<Entry> {
    let entry = |(name, permissions): (&str, &[Permission])| {
        let permissions = permissions.iter().map(Into::into).collect();
        let role = StoredRole { name: name.to_owned().into(), permissions };
        (name.into(), Value::Bytes(role.encode_to_vec()))
    };
    auth.roles().map(entry).collect()
}

pub fn users(auth: &Auth) -> Vec<Entry> {
    let entry = |(name, user): (&str, &User)| {
        let User { password, no_password, roles, .. } = user.clone();
        let options = Some(UserAddOptions { no_password });
        let user = StoredUser { name: name.to_owned().into(), password, roles, options };
        (name.into(), Value::Bytes(user.encode_to_vec()))
    };
    auth.users().map(entry).collect()
}

pub fn read(reader: &Reader) -> Result<Auth, Malformed> {
    let (mut enabled, mut revision) = (false, 1);
    reader.each("auth", |key, value| {
        match &key[..] {
            b"authEnabled" => enabled = value[..] == [1],
            b"authRevision" => {
                let number = value.first_chunk().ok_or(Malformed("invalid revision of users and roles"))?;
                revision = u64::from_be_bytes(*number).max(1);
            }
            _ => {}
        }
        Ok(())
    })?;
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(malformed("a name is not valid UTF-8"));
    let mut roles = Vec::new();
    reader.each("authRoles", |key, value| {
        let role = StoredRole::decode(value).map_err(malformed("invalid role"))?;
        let permissions = role.permissions.into_iter().map(Permission::try_from).collect::<Result<Vec<_>, _>>();
        roles.push((text(&key)?, permissions.map_err(malformed("invalid permission"))?));
        Ok(())
    })?;
    let mut users = Vec::new();
    reader.each("authUsers", |key, value| {
        let StoredUser { password, mut roles, options, .. } =
            StoredUser::decode(value).map_err(malformed("invalid user"))?;
        roles.sort();
        let has_password = options.is_none_or(|options| !options.no_password);
        users.push((text(&key)?, User::new(has_password.then_some(password), roles)));
        Ok(())
    })?;
    Ok(Auth::restored(enabled, revision, users, roles))
}
