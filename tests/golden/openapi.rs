//! Checks that the OpenAPI file in the documentation is the one that the daemon serves. `UPDATE_GOLDEN=1` regenerates it.

use std::fs;

use shimai::api::http;

#[test]
fn checked_in_document_matches_the_routes_and_types() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/openapi.json");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path, http::document()).expect("the file can be written");
    }
    let is_current = fs::read_to_string(path).expect("the file exists") == http::document();
    assert!(is_current, "regenerate {path} with UPDATE_GOLDEN=1, and check that it has only gained routes and fields");
}

#[test]
fn reference_page_lists_every_route() {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/http-api.md"))
        .expect("the page exists");
    for route in http::routes() {
        let row = page.lines().find(|line| line.starts_with(&format!("| `{}` |", route.path)));
        assert!(row.is_some_and(|row| row.contains(route.method)), "{} {} is missing", route.method, route.path);
    }
}
