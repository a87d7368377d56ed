//! The tasks of the photo service, which the web server and the workers share.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use dtq::prelude::*;
use jpeg_decoder::{Decoder, PixelFormat};
use jpeg_encoder::{ColorType, Encoder};
use tokio::io::AsyncWriteExt;
use uuid::Uuid;

const MONTH: Duration = Duration::from_secs(30 * 86_400);

/// The smallest length of each thumbnail's longer side, in pixels.
const SIZES: [u16; 3] = [160, 320, 800];

/// The folder with the photos. Workers on several machines need a shared one, or an object store.
#[derive(Clone)]
pub(crate) struct Album(PathBuf);

impl Album {
    /// Creates the folder if it does not exist.
    pub(crate) fn open(folder: impl Into<PathBuf>) -> io::Result<Self> {
        let album = Self(folder.into());
        fs::create_dir_all(&album.0)?;
        Ok(album)
    }

    /// Returns the folder of one photo.
    pub(crate) fn folder(&self, photo: Uuid) -> PathBuf {
        self.0.join(photo.to_string())
    }

    /// Appends an email to the file `outbox`. A real service would call its email provider here.
    async fn email(&self, to: &str, text: &str) -> io::Result<()> {
        let mut outbox = tokio::fs::OpenOptions::new().create(true).append(true).open(self.0.join("outbox")).await?;
        outbox.write_all(format!("{to}: {text}\n").as_bytes()).await?;
        outbox.flush().await
    }
}

/// Creates a photo's thumbnails, enqueues an email to its owner, and returns the thumbnails' URL paths.
///
/// The web server finds the task by its key.
#[dtq::task(queue = "photos", idempotency_key(key = "{photo}", keep = "30d"))]
pub(crate) fn make_thumbnails(
    ctx: &Context,
    #[state] album: &Album,
    photo: Uuid,
    owner: String,
) -> Result<Vec<String>, TaskError> {
    let folder = album.folder(photo);
    let original = fs::read(folder.join("original"))?;
    let mut paths = Vec::new();
    for size in SIZES {
        let thumbnail = shrink(&original, size)
            .map_err(|error| TaskError::permanent(format!("this is not a usable JPEG photo: {error}")))?;
        fs::write(folder.join(format!("{size}.jpg")), thumbnail)?;
        paths.push(format!("/photos/{photo}/{size}"));
        ctx.progress(paths.len() as f64 / SIZES.len() as f64, format!("{size} pixels"));
    }
    // This function is not async, because it is CPU-bound, so it uses `block_on` to enqueue.
    tokio::runtime::Handle::current().block_on(send_email::enqueue(photo, owner))?;
    Ok(paths)
}

/// Scales a JPEG image to an eighth, a quarter or a half, but not below `size`.
fn shrink(original: &[u8], size: u16) -> anyhow::Result<Vec<u8>> {
    const QUALITY: u8 = 80;
    const MAX_PIXELS: u32 = 64_000_000;

    let mut decoder = Decoder::new(original);
    decoder.read_info()?;
    let info = decoder.info().context("it has no header")?;
    // A tiny file can declare an image that needs gigabytes.
    anyhow::ensure!(
        u32::from(info.width) * u32::from(info.height) <= MAX_PIXELS,
        "it has more than {MAX_PIXELS} pixels"
    );
    let (width, height) = decoder.scale(size, size)?;
    let pixels = decoder.decode()?;
    let colors = match info.pixel_format {
        PixelFormat::RGB24 => ColorType::Rgb,
        PixelFormat::L8 => ColorType::Luma,
        _ => anyhow::bail!("it must be in RGB or greyscale"),
    };

    let mut thumbnail = Vec::new();
    let mut encoder = Encoder::new(&mut thumbnail, QUALITY);
    if let Some(metadata) = decoder.exif_data().and_then(only_orientation) {
        encoder.add_exif_metadata(&metadata)?;
    }
    encoder.encode(&pixels, width, height, colors)?;
    Ok(thumbnail)
}

/// Keeps the part of the Exif metadata that says how the camera was held. The rest may reveal where the photo was
/// taken.
fn only_orientation(metadata: &[u8]) -> Option<Vec<u8>> {
    // In each byte order: the header of a TIFF file with one entry, and the tag, type and count of the orientation's
    // entry.
    let (header, start) = match metadata.get(..2)? {
        b"MM" => (b"MM\0*\0\0\0\x08\0\x01", b"\x01\x12\0\x03\0\0\0\x01"),
        _ => (b"II*\0\x08\0\0\0\x01\0", b"\x12\x01\x03\0\x01\0\0\0"),
    };
    let entry = metadata.windows(12).find(|entry| entry.starts_with(start))?;
    Some([header, entry, &[0; 4]].concat())
}

/// Tells the owner that the thumbnails are ready. Each photo gets one email, even if this task runs again.
#[dtq::task(queue = "email", timeout = "1m")]
pub(crate) async fn send_email(
    ctx: &Context,
    #[state] album: &Album,
    photo: Uuid,
    owner: String,
) -> Result<(), TaskError> {
    if !tokio::fs::try_exists(album.folder(photo)).await? {
        return Ok(()); // The photo has since been deleted.
    }
    let text = format!("your photo is ready: /photos/{photo}");
    ctx.once(format!("email-{photo}"), MONTH, || album.email(&owner, &text)).await?;
    Ok(())
}

/// Deletes photos that are older than a month, every night. Returns how many it deleted.
#[dtq::task(queue = "photos", cron = "30 3 * * *")]
pub(crate) fn clean_up(ctx: &Context, #[state] album: &Album) -> io::Result<u32> {
    let mut deleted = 0;
    for entry in fs::read_dir(&album.0)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() && ctx.enqueued_at().since(metadata.modified()?.into()) > MONTH {
            fs::remove_dir_all(entry.path())?;
            deleted += 1;
        }
    }
    Ok(deleted)
}
