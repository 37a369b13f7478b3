//! Users, roles and their changes as bytes, for the log and for snapshots.

use std::sync::Arc;

use bytes::Bytes;

use super::{Access, Auth, Change, Login, Permission, User};
use crate::codec::{Malformed, Reader, Writer};
use crate::core::cluster::{read_text, read_texts, write_texts};

impl Auth {
    /// Everything but the logins.
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::with_capacity(64 + 128 * (self.users.len() + self.roles.len()));
        writer.u8(u8::from(self.enabled));
        writer.varint(self.revision);
        writer.varint(self.since);
        writer.varint(self.roles.len() as u64);
        for (name, permissions) in &self.roles {
            write_text(&mut writer, name);
            writer.varint(permissions.len() as u64);
            permissions.iter().for_each(|permission| write_permission(&mut writer, permission));
        }
        writer.varint(self.users.len() as u64);
        for (name, user) in &self.users {
            write_text(&mut writer, name);
            writer.u8(u8::from(user.no_password));
            writer.bytes(&user.password);
            write_texts(&mut writer, &user.roles);
            writer.varint(user.since);
        }
        writer.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<Auth, Malformed> {
        let mut reader = Reader::new(bytes);
        let mut auth =
            Auth { enabled: reader.u8()? != 0, revision: reader.varint()?, since: reader.varint()?, ..Auth::default() };
        for _ in 0..reader.count()? {
            let name = read_text(&mut reader)?;
            let permissions = (0..reader.count()?).map(|_| read_permission(&mut reader));
            auth.roles.insert(name, Arc::new(permissions.collect::<Result<_, _>>()?));
        }
        for _ in 0..reader.count()? {
            let name = read_text(&mut reader)?;
            let (no_password, password) = (reader.u8()? != 0, own(&reader.bytes()?));
            let (roles, since) = (read_texts(&mut reader)?, reader.varint()?);
            auth.users.insert(name, Arc::new(User { password, no_password, roles, since, ..User::default() }));
        }
        if !reader.is_empty() {
            return Err(Malformed("users and roles: trailing bytes"));
        }
        auth.refresh(|_, _| true);
        Ok(auth)
    }
}

const ENABLE: u8 = 1;
const DISABLE: u8 = 2;
const ADD_USER: u8 = 3;
const DELETE_USER: u8 = 4;
const SET_PASSWORD: u8 = 5;
const GRANT_ROLE: u8 = 6;
const REVOKE_ROLE: u8 = 7;
const ADD_ROLE: u8 = 8;
const DELETE_ROLE: u8 = 9;
const GRANT: u8 = 10;
const REVOKE: u8 = 11;
const LOGIN: u8 = 12;

pub fn write_change(writer: &mut Writer, change: &Change) {
    let mut texts = |kind: u8, texts: &[&str]| {
        writer.u8(kind);
        texts.iter().for_each(|text| write_text(writer, text));
    };
    match change {
        Change::Enable => texts(ENABLE, &[]),
        Change::Disable => texts(DISABLE, &[]),
        Change::AddUser { name, password } => {
            texts(ADD_USER, &[name]);
            writer.u8(u8::from(password.is_some()));
            writer.bytes(password.as_deref().unwrap_or_default());
        }
        Change::DeleteUser { name } => texts(DELETE_USER, &[name]),
        Change::SetPassword { name, password } => {
            texts(SET_PASSWORD, &[name]);
            writer.bytes(password);
        }
        Change::GrantRole { user, role } => texts(GRANT_ROLE, &[user, role]),
        Change::RevokeRole { user, role } => texts(REVOKE_ROLE, &[user, role]),
        Change::AddRole { name } => texts(ADD_ROLE, &[name]),
        Change::DeleteRole { name } => texts(DELETE_ROLE, &[name]),
        Change::Grant { role, permission } => {
            texts(GRANT, &[role]);
            write_permission(writer, permission);
        }
        Change::Revoke { role, key, end } => {
            texts(REVOKE, &[role]);
            writer.bytes(key);
            writer.bytes(end);
        }
        Change::Login { login: Login { user, secret, at }, revision } => {
            texts(LOGIN, &[user, secret]);
            writer.varint(*at);
            writer.varint(*revision);
        }
    }
}

pub fn read_change(reader: &mut Reader) -> Result<Change, Malformed> {
    Ok(match reader.u8()? {
        ENABLE => Change::Enable,
        DISABLE => Change::Disable,
        ADD_USER => {
            let (name, has_password, password) = (read_text(reader)?, reader.u8()? != 0, own(&reader.bytes()?));
            Change::AddUser { name, password: has_password.then_some(password) }
        }
        DELETE_USER => Change::DeleteUser { name: read_text(reader)? },
        SET_PASSWORD => Change::SetPassword { name: read_text(reader)?, password: own(&reader.bytes()?) },
        GRANT_ROLE => Change::GrantRole { user: read_text(reader)?, role: read_text(reader)? },
        REVOKE_ROLE => Change::RevokeRole { user: read_text(reader)?, role: read_text(reader)? },
        ADD_ROLE => Change::AddRole { name: read_text(reader)? },
        DELETE_ROLE => Change::DeleteRole { name: read_text(reader)? },
        GRANT => Change::Grant { role: read_text(reader)?, permission: read_permission(reader)? },
        REVOKE => Change::Revoke { role: read_text(reader)?, key: own(&reader.bytes()?), end: own(&reader.bytes()?) },
        LOGIN => {
            let login = Login { user: read_text(reader)?, secret: read_text(reader)?, at: reader.varint()? };
            Change::Login { login, revision: reader.varint()? }
        }
        _ => return Err(Malformed("change of users and roles: unknown kind")),
    })
}

fn write_text(writer: &mut Writer, text: &str) {
    writer.bytes(text.as_bytes());
}

fn write_permission(writer: &mut Writer, permission: &Permission) {
    let access = match permission.access {
        Access::Read => 0,
        Access::Write => 1,
        Access::ReadWrite => 2,
    };
    writer.u8(access);
    writer.bytes(&permission.key);
    writer.bytes(&permission.end);
}

fn read_permission(reader: &mut Reader) -> Result<Permission, Malformed> {
    let access = match reader.u8()? {
        0 => Access::Read,
        1 => Access::Write,
        2 => Access::ReadWrite,
        _ => return Err(Malformed("permission: unknown access")),
    };
    Ok(Permission { access, key: own(&reader.bytes()?), end: own(&reader.bytes()?) })
}

/// What stays for long must not keep a whole entry or snapshot alive.
fn own(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
