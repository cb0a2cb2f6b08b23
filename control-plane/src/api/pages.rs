//! Pagination of lists.

use control_plane_catalog::problem::Problem;
use ogel_api::overview::AskedPage;

const PAGE: u32 = 100;
const LONGEST_PAGE: u32 = 1000;

/// The numeric cursor of a request, or 0, and its limit.
pub fn position(asked: &AskedPage) -> Result<(i64, u32), Problem> {
    let after = asked.after.as_deref().map_or(Ok(0), str::parse);
    let after = after.map_err(|_| {
        Problem::bad_request("invalid value for `after`; hint: use the `next` value of a previous response")
    })?;
    Ok((after, asked.limit.unwrap_or(PAGE).clamp(1, LONGEST_PAGE)))
}

/// Returns at most `limit` items after the one whose ID is `cursor`, and the cursor of the next page if there is one.
pub fn page<T>(
    mut all: Vec<T>,
    id: fn(&T) -> &str,
    cursor: Option<&str>,
    limit: Option<u32>,
) -> Result<(Vec<T>, Option<String>), Problem> {
    if let Some(cursor) = cursor.filter(|cursor| !cursor.is_empty()) {
        let last = all.iter().position(|item| id(item) == cursor).ok_or_else(|| {
            Problem::bad_request(format!("invalid or outdated cursor {cursor:?}; hint: request the first page again"))
        })?;
        all.drain(..=last);
    }
    let limit = limit.filter(|limit| *limit > 0).map_or(usize::MAX, |limit| limit as usize);
    let next = (all.len() > limit).then(|| id(&all[limit - 1]).to_owned());
    all.truncate(limit);
    Ok((all, next))
}
