//! The XML documents of S3. The namespace is ignored, because Google's differs from that of AWS.

use quick_xml::escape::{partial_escape, unescape};
use shimai_io::date::date;

use crate::store::{StoredFile, abandoned_after};

/// One reply to `ListObjectsV2`.
pub(crate) struct Page {
    /// The objects and the common prefixes.
    pub(super) entries: Vec<(String, StoredFile)>,
    /// The token of the next page.
    pub(super) next: Option<String>,
}

/// Returns `None` unless this is a whole page, so that no other reply passes for an empty bucket. `now` is the server's time.
pub(crate) fn parse_page(xml: &str, now: u64) -> Option<Page> {
    let next = field(xml, "NextContinuationToken").filter(|it| !it.is_empty());
    let is_truncated = field(xml, "IsTruncated").map_or(next.is_some(), |it| it == "true");
    let objects = elements(xml, "Contents").into_iter().map(|object| {
        let bytes = Some(field(object, "Size")?.parse().ok()?);
        let etag = field(object, "ETag").unwrap_or_default();
        let key = field(object, "Key")?;
        let is_old = field(object, "LastModified").is_some_and(|it| it < time_before(now, abandoned_after(&key)));
        Some((key, StoredFile { bytes, etag, is_old }))
    });
    let prefixes =
        elements(xml, "CommonPrefixes").into_iter().map(|it| Some((field(it, "Prefix")?, StoredFile::default())));
    let page = Page {
        entries: objects.chain(prefixes).collect::<Option<_>>()?,
        next: if is_truncated { Some(next?) } else { None },
    };
    ["</ListBucketResult>", "</ListBucketV2Result>"].iter().any(|end| xml.trim_end().ends_with(end)).then_some(page)
}

/// The text that sorts after the ISO 8601 times that are more than `seconds` before `now`.
pub(super) fn time_before(now: u64, seconds: u64) -> String {
    date(now.saturating_sub(seconds)).replacen(' ', "T", 1)
}

/// The body of `CompleteMultipartUpload`.
pub(super) fn completion(etags: &[String]) -> String {
    let part = |(number, etag)| format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    let parts: String = (1..).zip(etags.iter().map(partial_escape)).map(part).collect();
    format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")
}

/// The contents of all elements `name`.
pub(super) fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let start = format!("<{name}");
    let end = format!("</{name}>");
    let found =
        xml.match_indices(&start).map(|(at, _)| &xml[at + start.len()..]).filter(|rest| rest.starts_with(['>', ' ']));
    found.map_while(|rest| Some(rest.split_once('>')?.1.split_once(&end)?.0)).collect()
}

/// The text of the first element `name`.
pub(crate) fn field(xml: &str, name: &str) -> Option<String> {
    Some(unescape(elements(xml, name).first()?).ok()?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_of_any_namespace_is_decoded_and_a_partial_one_is_not() {
        let page = "<ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'><KeyCount>1</KeyCount>\
            <IsTruncated>false</IsTruncated><Contents><Key>a&amp;b+</Key><Size>7</Size></Contents></ListBucketResult>";
        assert_eq!(parse_page(page, 0).unwrap().entries[0].0, "a&b+");
        assert!((0..page.len()).all(|end| parse_page(&page[..end], 0).is_none()));
        assert!(parse_page(&page.replace("false", "true"), 0).is_none());
    }
}
