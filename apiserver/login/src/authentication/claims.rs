//! Validates the claims of an ID token and maps them to a user. It does no IO and reads no clock.

use std::cell::LazyCell;
use std::sync::LazyLock;

use apiserver_auth::UserInfo;
use cel::Form;
use json::{Value, json};

use crate::expression::{self, Expression, Variable};

/// How far the issuer's clock may be ahead, in seconds.
const NOT_BEFORE_LEEWAY: f64 = 300.0;
/// A null value differs from an absent one, so no view reads this claim.
const EMAIL_VERIFIED: &str = "email_verified";
const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

pub static CLAIMS: LazyLock<Variable> =
    LazyLock::new(|| Variable { name: "claims", shape: expression::shape(Form::Map(expression::shape(Form::Any))) });

pub static USER: LazyLock<Variable> = LazyLock::new(|| Variable {
    name: "user",
    shape: expression::object("kubernetes.UserInfo", &["username", "uid"], &expression::user_fields()),
});

views::view! {
    /// The claims whose names are fixed. Audiences and times come in several types.
    struct Standard<'a> {
        iss: &'a str,
        jti: &'a str,
        aud: &'a Value,
        exp: &'a Value,
        nbf: &'a Value,
        claim_names: &'a Value = "_claim_names",
    }
}

/// How one issuer's claims become a user.
pub struct Mapping {
    pub claim_rules: Vec<ClaimRule>,
    /// Present in every valid configuration.
    pub username: Option<Source>,
    pub groups: Option<Source>,
    pub uid: Option<Source>,
    pub extra: Vec<(String, Expression)>,
    pub user_rules: Vec<Rule>,
}

pub enum Source {
    Claim { name: String, prefix: String },
    Expression(Expression),
}

pub enum ClaimRule {
    Required { claim: String, value: String },
    Expression(Rule),
}

pub struct Rule {
    pub expression: Expression,
    pub message: String,
}

/// The URL of the token's issuer, or an empty string.
pub fn issuer(claims: &Value) -> &str {
    match Standard::of(claims).iss() {
        // Google omits the scheme in some tokens.
        "accounts.google.com" => "https://accounts.google.com",
        url => url,
    }
}

/// Checks `aud`, `exp` and `nbf`, and returns the expiry. Times are in Unix seconds.
pub fn check_registered(claims: &Value, audiences: &[String], now: f64) -> Result<f64, String> {
    let claims = Standard::of(claims);
    let found = strings(claims.aud()).unwrap_or_default();
    if !audiences.iter().any(|audience| found.contains(&audience.as_str())) {
        return Err(format!("expected audience in {} got {}", json!(audiences), claims.aud()));
    }
    let time = |name: &str, claim: &Value| {
        let seconds = claim.as_f64().or_else(|| claim.as_str()?.parse().ok());
        seconds.filter(|seconds| seconds.is_finite()).ok_or_else(|| format!("claim {name} is missing or not a time"))
    };
    let expiry = time("exp", claims.exp())?;
    if expiry < now {
        return Err(format!("token expired {:.0} s ago", now - expiry));
    }
    if !claims.nbf().is_null() && time("nbf", claims.nbf())? > now + NOT_BEFORE_LEEWAY {
        return Err("token is not valid yet; compare the clocks of the issuer and this server".to_owned());
    }
    Ok(expiry)
}

/// A claim that is one string or a list of strings.
fn strings(claim: &Value) -> Option<Vec<&str>> {
    match claim {
        Value::Null => Some(Vec::new()),
        Value::Array(items) => items.iter().map(Value::as_str).collect(),
        other => other.as_str().map(|one| vec![one]),
    }
}

fn string_claim<'a>(claims: &'a Value, name: &str) -> Result<&'a str, String> {
    let claim = claims.get(name).ok_or_else(|| format!("claim {name} not present in ID token"))?;
    claim.as_str().ok_or_else(|| format!("claim {name} is not a string"))
}

impl Mapping {
    /// The user of a token whose signature is valid.
    pub fn user(&self, claims: &Value) -> Result<UserInfo, String> {
        let variable = LazyCell::new(|| self.cel_view(claims));
        for rule in &self.claim_rules {
            match rule {
                ClaimRule::Expression(rule) => rule.check(&variable)?,
                ClaimRule::Required { claim, value } => match string_claim(claims, claim)? {
                    found if found == value => {}
                    found => return Err(format!("required claim {claim} is {found:?}, not {value:?}")),
                },
            }
        }
        let single = |source: &Option<Source>| match source {
            None => Ok(String::new()),
            Some(Source::Claim { name, .. }) => string_claim(claims, name).map(str::to_owned),
            Some(Source::Expression(expression)) => expression.string(&variable),
        };
        let mut user = UserInfo { name: single(&self.username)?, uid: single(&self.uid)?, ..UserInfo::default() };
        if user.name.is_empty() {
            return Err("the username is empty".to_owned());
        }
        if let Some(Source::Claim { name, prefix }) = &self.username {
            if name == "email" && claims.get(EMAIL_VERIFIED).is_some_and(|verified| *verified != true) {
                return Err("email not verified".to_owned());
            }
            user.name.insert_str(0, prefix);
        }
        user.groups = match &self.groups {
            None => Vec::new(),
            Some(Source::Claim { name, prefix }) => groups(claims, name, prefix)?,
            Some(Source::Expression(expression)) => expression.strings(&variable)?,
        };
        let id = Standard::of(claims).jti();
        if !id.is_empty() {
            user.extra.insert(CREDENTIAL_ID.to_owned(), vec![format!("JTI={id}")]);
        }
        for (key, expression) in &self.extra {
            let values = expression.strings(&variable)?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }
        let view = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        self.user_rules.iter().try_for_each(|rule| rule.check(&view))?;
        Ok(user)
    }

    /// Whether the username comes from `claims.email` and no expression looks at `claims.email_verified`.
    pub fn trusts_unverified_email(&self) -> bool {
        let Some(Source::Expression(username)) = &self.username else { return false };
        let mut checking = self.checking_expressions().chain([username]);
        selects(username, "email") && !checking.any(|expression| selects(expression, EMAIL_VERIFIED))
    }

    fn checking_expressions(&self) -> impl Iterator<Item = &Expression> {
        let rules = self.claim_rules.iter().filter_map(|rule| match rule {
            ClaimRule::Expression(rule) => Some(&rule.expression),
            ClaimRule::Required { .. } => None,
        });
        rules.chain(self.extra.iter().map(|(_, expression)| expression))
    }

    /// Claims as upstream's expressions see them: numbers are doubles, and `a.b` can be selected as `a__dot__b`.
    fn cel_view(&self, claims: &Value) -> Value {
        match claims {
            Value::Number(number) => json!(number.as_f64()),
            Value::Array(items) => Value::Array(items.iter().map(|item| self.cel_view(item)).collect()),
            Value::Object(fields) => {
                let mut view = json::Map::new();
                for (key, value) in fields {
                    let (escaped, value) = (escape(key), self.cel_view(value));
                    // Only where it is used, because an alias also shows in iterations. Aliases within aliased objects
                    // double in number at each level, so only small values get one.
                    if escaped != key.as_str() && self.mentions(&escaped) && value.to_string().len() <= 64 << 10 {
                        view.insert(escaped, value.clone());
                    }
                    view.insert(key.clone(), value);
                }
                Value::Object(view)
            }
            other => other.clone(),
        }
    }

    fn mentions(&self, identifier: &str) -> bool {
        let sources = [&self.username, &self.groups, &self.uid].into_iter().filter_map(|source| match source {
            Some(Source::Expression(expression)) => Some(expression),
            _ => None,
        });
        sources.chain(self.checking_expressions()).any(|expression| expression.text.contains(identifier))
    }
}

impl Rule {
    fn check(&self, input: &Value) -> Result<(), String> {
        if self.expression.boolean(input)? {
            return Ok(());
        }
        Err(format!("validation expression '{}' failed: {}", self.expression.text, self.message))
    }
}

fn groups(claims: &Value, name: &str, prefix: &str) -> Result<Vec<String>, String> {
    // Ignoring the reference would silently drop the user's groups, and a webhook may deny by group.
    if claims.get(name).is_none() && Standard::of(claims).claim_names().get(name).is_some() {
        return Err(format!(
            "claim {name} is a distributed claim, which is not supported; have the issuer put the groups in the token"
        ));
    }
    let groups = strings(&claims[name]).ok_or_else(|| format!("claim {name} is not a string or a list of strings"))?;
    Ok(groups.into_iter().map(|group| format!("{prefix}{group}")).collect())
}

fn escape(key: &str) -> String {
    if cel::is_reserved(key) {
        return format!("__{key}__");
    }
    key.replace("__", "__underscores__").replace('.', "__dot__").replace('-', "__dash__").replace('/', "__slash__")
}

/// Whether the expression contains `claims.NAME` or `claims.?NAME`.
fn selects(expression: &Expression, name: &str) -> bool {
    expression.text.split("claims").skip(1).any(|rest| {
        let Some(rest) = rest.trim_start().strip_prefix('.') else { return false };
        let rest = rest.trim_start().trim_start_matches('?').trim_start();
        rest.split(|c: char| !c.is_alphanumeric() && c != '_').next() == Some(name)
    })
}

#[cfg(test)]
mod tests;
