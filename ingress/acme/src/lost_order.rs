//! Finds an order that the CA may have created, although its response never reached the ledger.
//!
//! RFC 8555 gives each account a list of its orders. Let's Encrypt has none, but returns the same order when it is
//! requested again.

use anyhow::Result;
use instant_acme::Account;
use views::List;

use crate::ca;

const MAX_PAGES: usize = 100;
/// The orders that are read, from the end of the list.
const MAX_CANDIDATES: usize = 100;

views::names! {
    /// The statuses of an order that can still be finalized.
    enum OpenStatus { Pending = "pending", Ready = "ready" }
}

views::view! {
    struct AccountObject<'a> { orders: Option<&'a str> }
    struct OrderList<'a> { orders: List<'a, Option<&'a str>> }
    struct Order<'a> { open_status: Option<OpenStatus> = "status", identifiers: List<'a, Identifier<'a>> }
    struct Identifier<'a> { value: Option<&'a str> }
}

/// The URL of an unfinished order for exactly these sorted names.
///
/// # Errors
/// The CA cannot be asked.
pub(crate) async fn find(account: &Account, names: &[String]) -> Result<Option<String>> {
    let mut next = AccountObject::of(&ca::read(account, account.id()).await?.body).orders().map(str::to_owned);
    let mut urls: Vec<String> = Vec::new();
    for _ in 0..MAX_PAGES {
        let Some(url) = next else { break };
        let page = ca::read(account, &url).await?;
        urls.extend(OrderList::of(&page.body).orders().iter().flatten().map(str::to_owned));
        urls.drain(..urls.len().saturating_sub(MAX_CANDIDATES));
        next = page.next;
    }
    for url in urls.into_iter().rev() {
        let order = ca::read(account, &url).await?.body;
        let order = Order::of(&order);
        let mut ordered: Vec<&str> = order.identifiers().iter().filter_map(Identifier::value).collect();
        ordered.sort_unstable();
        if ordered == names && order.open_status().is_some() {
            return Ok(Some(url));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use bytes::Bytes;
    use futures::future::BoxFuture;
    use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
    use json::json;

    use super::*;

    /// A CA whose account `/listed` has two pages of orders.
    struct Listing;

    impl HttpClient for Listing {
        fn request(
            &self,
            request: http::Request<BodyWrapper<Bytes>>,
        ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
            let identifier = |name: &str| json!({"type": "dns", "value": name});
            let order = |status, names: [&str; 2]| json!({"status": status, "identifiers": names.map(identifier)});
            let path = request.uri().path();
            let body = match path {
                "/dir" => json!({"newNonce": "https://ca/nonce", "newAccount": "", "newOrder": ""}),
                "/listed" => json!({"orders": "https://ca/first"}),
                "/first" => json!({"orders": ["https://ca/other"]}),
                "/second" => json!({"orders": ["https://ca/lost", "https://ca/done"]}),
                "/other" => order("pending", ["a.test", "c.test"]),
                "/lost" => order("pending", ["b.test", "a.test"]),
                "/done" => order("valid", ["a.test", "b.test"]),
                _ => json!({}),
            };
            let mut response = ca::tests::response(200, "", &body);
            let link = if path == "/first" { "<https://ca/second>;rel=\"next\"" } else { "<https://ca/dir>;rel=index" };
            response.parts.headers.insert("link", link.parse().unwrap());
            response.parts.headers.insert("replay-nonce", "a".parse().unwrap());
            ca::keep(&response.parts, body.to_string().as_bytes());
            Box::pin(std::future::ready(Ok(response)))
        }
    }

    #[tokio::test]
    async fn only_an_unfinished_order_for_the_same_names_is_found() {
        for (id, second, expected) in [
            ("https://ca/listed", "b.test", Some("https://ca/lost")),
            ("https://ca/listed", "c.test", Some("https://ca/other")),
            ("https://ca/listed", "d.test", None),
            ("https://ca/unlisted", "b.test", None),
        ] {
            let key = instant_acme::Key::generate_pkcs8().unwrap().1;
            let builder = Account::builder_with_http(Box::new(Listing));
            let account = builder.from_parts(id.to_owned(), key, "https://ca/dir".to_owned()).await.unwrap();
            let found = find(&account, &["a.test".to_owned(), second.to_owned()]).await.unwrap();
            assert_eq!(found.as_deref(), expected, "{id} {second}");
        }
    }
}
